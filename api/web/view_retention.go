package web

import (
	"strconv"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// Retention is the page with the retention rules, and the tags that they remove.
type Retention struct {
	Frame
	admin.RetentionStatus
}

func (Retention) templateName() string { return "retention" }

// TagReasons says, by name, why tags stay or go.
type TagReasons map[string]*admin.TagRetention

// RuleNumber returns the number by which messages name the rule at an index.
func (Retention) RuleNumber(index int) int { return index + 1 }

// ConfirmCommand returns the command that ends a hold.
func (r Retention) ConfirmCommand() string {
	return "flotilla retention confirm " + strconv.Itoa(r.NumberToConfirm())
}
