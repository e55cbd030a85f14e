package webhook

import (
	"context"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Edit implements api.WebhookEditor. It decrypts no secret in order to keep it, so it also repairs a
// webhook after a restore.
func (s *Service) Edit(ctx context.Context, actor, name string, edit admin.WebhookEdit) (admin.Applied, error) {
	var removal string
	changes, result, err := settings.Edit(ctx, s.cfg.Settings, actor, editingStore{s.store}, func(p *settings.Plan) (admin.Webhook, error) {
		old, err := s.store.find(p, name)
		if err != nil {
			return admin.Webhook{}, err
		}
		next, err := normalize(edit.Apply(old.Webhook), s.cfg.IsValidZone)
		removal = ""
		switch {
		case err != nil:
			return next, err
		case next.URL == "":
			return next, oci.ErrUnsupported.Because("the webhook %s needs a URL", name)
		case old.SealedSecret == nil || next.Secret != "":
		case edit.Secret != nil:
			unsigned := old.record
			unsigned.SealedSecret = nil
			removal = "- webhook " + name + ": secret\n"
			return next, s.store.table.Put(p, name, unsigned)
		case originOf(next.URL) != originOf(old.URL):
			return next, oci.ErrUnsupported.Because("the stored secret of the webhook %s is not used for another server: give it again with --secret-stdin, or remove it with --no-secret", name)
		}
		return next, nil
	})
	return admin.Applied{Changes: changes + removal, Everywhere: result.Everywhere, Warnings: result.Warnings}, err
}

// editingStore is a store that keeps the secret when the URL changes. Edit has checked that the server is
// the same.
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
