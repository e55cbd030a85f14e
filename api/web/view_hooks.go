package web

import "github.com/flotilla-registry/flotilla/api/admin"

// Webhooks is the page of webhooks.
type Webhooks struct {
	Frame
	admin.WebhooksStatus
}

func (Webhooks) templateName() string { return "webhooks" }

// MaxPending returns the number at which the count of pending events stops.
func (Webhooks) MaxPending() int { return admin.MaxPendingEvents }
