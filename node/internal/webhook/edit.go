package webhook

import (
	"context"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Add implements api.Webhooks.
func (s *Service) Add(ctx context.Context, actor string, w admin.Webhook, edit admin.WebhookEdit) (admin.WebhookChange, error) {
	if w.URL == "" { // a webhook always has a URL, so an empty one clears nothing
		edit.URL = nil
	}

	result, err := settings.Add(ctx, s.cfg.Settings, actor, editingStore{s.store}, func(p *settings.Plan) (admin.Webhook, error) {
		hooks, err := s.store.loadFrom(p)
		if err != nil {
			return w, err
		}
		if old := findHook(hooks, w.Name); old != nil {
			return s.applyEdit(p, old, edit)
		}
		return w, nil
	})
	return admin.WebhookChange(result), err
}

// Edit implements api.WebhookEditor. It decrypts no secret in order to keep it, so it also repairs a
// webhook after a restore.
func (s *Service) Edit(ctx context.Context, actor, name string, edit admin.WebhookEdit) (admin.Applied, error) {
	var removal string
	changes, result, err := settings.Edit(ctx, s.cfg.Settings, actor, editingStore{s.store}, func(p *settings.Plan) (admin.Webhook, error) {
		old, err := s.store.find(p, name)
		if err != nil {
			return admin.Webhook{}, err
		}

		removal = ""
		if old.losesSecret(edit) {
			removal = "- webhook " + name + ": secret\n"
		}
		return s.applyEdit(p, old, edit)
	})
	return admin.Applied{Changes: changes + removal, Everywhere: result.Everywhere, Warnings: result.Warnings}, err
}

// applyEdit returns old with the fields that edit names, and stages the removal of its secret if edit asks for that.
// A secret must not reach another server, so an edit that would keep it for one is refused.
func (s *Service) applyEdit(p *settings.Plan, old *hook, edit admin.WebhookEdit) (admin.Webhook, error) {
	next, err := normalize(edit.Apply(old.Webhook), s.cfg.IsValidZone)
	keepsSecret := old.SealedSecret != nil && next.Secret == ""

	switch {
	case err != nil:
		return next, err
	case next.URL == "":
		return next, oci.ErrUnsupported.Because("the webhook %s needs a URL", old.Name)
	case old.losesSecret(edit):
		unsigned := old.record
		unsigned.SealedSecret = nil
		return next, s.store.table.Put(p, old.Name, unsigned)
	case keepsSecret && originOf(next.URL) != originOf(old.URL):
		return next, oci.ErrUnsupported.Because("the stored secret of the webhook %s is not used for another server: "+
			"give it again with --secret-stdin, or remove it with --no-secret", old.Name)
	}
	return next, nil
}

func (h *hook) losesSecret(edit admin.WebhookEdit) bool {
	return h.SealedSecret != nil && edit.Secret != nil && *edit.Secret == ""
}

// editingStore is a store that keeps the secret when the URL changes. applyEdit has checked that the server
// is the same.
type editingStore struct{ *store }

// Put implements settings.Kind.
func (s editingStore) Put(ctx context.Context, p *settings.Plan, w admin.Webhook) error {
	return s.put(ctx, p, w, true)
}

// warnOfWiderFilter warns if next tells the receiver of changes that old kept from it, or sends from
// another place.
func warnOfWiderFilter(p *settings.Plan, old, next admin.Webhook) {
	var former []string
	if oci.WidensFilter(old.Repositories, next.Repositories) {
		former = append(former, "repositories ["+strings.Join(old.Repositories, ", ")+"]")
	}
	if oci.WidensFilter(old.Tags, next.Tags) {
		former = append(former, "tags ["+strings.Join(old.Tags, ", ")+"]")
	}
	if len(old.Events) > 0 && len(next.Events) == 0 && !slices.Contains(old.Events, admin.EventTagged) {
		former = append(former, "events ["+strings.Join(old.Events, ", ")+"]")
	}
	if len(former) > 0 {
		p.Warnf("this widens the webhook %s: its receiver now gets events outside %s", old.Name, strings.Join(former, " and "))
	}
	if old.Zone != "" && next.Zone == "" {
		p.Warnf("this removes a restriction: requests of the webhook %s may now come from outside zone %s", old.Name, old.Zone)
	}
}
