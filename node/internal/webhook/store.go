package webhook

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

const (
	maxWebhooks    = 64
	settingsPrefix = "webhook/"
)

// record is the stored form of a webhook. Its URL is redacted, and its Secret is empty.
type record struct {
	admin.Webhook
	SealedURL    []byte `json:"sealedURL,omitempty"` // absent if redaction hides nothing
	SealedSecret []byte `json:"sealedSecret,omitempty"`

	ID    string    `json:"id"`    // random; a webhook that is removed and added again does not inherit the cursor
	Start startMark `json:"start"` // the webhook gets the changes after this
	Edits int       `json:"edits"` // counts the operators' changes, each of which ends the state "disabled"

	Rewind rewind `json:"rewind,omitzero"` // the latest replay

	AddedBy string `json:"by,omitempty"`    // empty if unknown
	URLBy   string `json:"urlBy,omitempty"` // who last changed the URL; empty if nobody has
}

// hook is a stored webhook. Values are shared and must not be modified.
type hook struct {
	record
	revision uint64 // changes whenever the record does
	filter   filter
}

// store reads and changes the webhooks. It implements settings.Kind.
type store struct {
	cfg   Config
	table settings.Table[record] // by name
	cache settings.Cache[[]*hook]
}

func newStore(cfg Config) *store {
	return &store{cfg: cfg, table: settings.Table[record]{Prefix: settingsPrefix, Noun: "webhooks", Max: maxWebhooks, Log: cfg.Log}}
}

// load returns the webhooks in this node's replica, sorted by name.
func (s *store) load() ([]*hook, error) {
	return s.cache.Get(s.cfg.Settings.Version, func() ([]*hook, error) { return s.loadFrom(s.cfg.Settings) })
}

func (s *store) loadFrom(from settings.Reader) ([]*hook, error) {
	return settings.Compile(s.table, from, func(row settings.Row[record]) (*hook, error) {
		f, err := newFilter(row.Value.Webhook)
		return &hook{record: row.Value, revision: row.Revision, filter: f}, err
	})
}

// findHook returns the webhook with the given name, or nil.
func findHook(hooks []*hook, name string) *hook {
	if i := slices.IndexFunc(hooks, func(h *hook) bool { return h.Name == name }); i >= 0 {
		return hooks[i]
	}
	return nil
}

// find returns the webhook with the given name, or ErrNotFound.
func (s *store) find(from settings.Reader, name string) (*hook, error) {
	hooks, err := s.loadFrom(from)
	h := findHook(hooks, name)
	if err == nil && h == nil {
		err = oci.ErrNotFound.Because("there is no webhook called %.80q", name)
	}
	return h, err
}

// List implements settings.Kind.
func (s *store) List(p *settings.Plan) (specs []admin.Webhook, err error) {
	hooks, err := s.loadFrom(p)
	for _, h := range hooks {
		specs = append(specs, h.Webhook)
	}
	return specs, err
}

// Normalize implements settings.Kind. A URL that equals the stored one becomes its redacted form.
func (s *store) Normalize(p *settings.Plan, w admin.Webhook) (admin.Webhook, error) {
	w, err := normalize(w, s.cfg.IsValidZone)
	if err != nil {
		return w, err
	}
	hooks, err := s.loadFrom(p)
	if err != nil {
		return w, err
	}
	resolve, err := upstreams.PatternResolver(p)
	if err != nil {
		return w, err
	}
	old := findHook(hooks, w.Name)
	isStored := old != nil && slices.Equal(old.Repositories, w.Repositories)
	w.Repositories = normalizeList(resolve.ResolveRule(p, w.Repositories, isStored), "**")
	if old != nil {
		w = s.omitUnchangedSecrets(w, old)
	}
	switch {
	case w.URL == "":
		return w, oci.ErrUnsupported.Because("the new webhook %s needs a URL", w.Name)
	case strings.HasSuffix(w.URL, redactedPath) && (old == nil || old.URL != w.URL):
		return w, oci.ErrUnsupported.Because("the URL of the webhook %s has %s in place of its path, as in an export: give the whole URL", w.Name, redactedPath)
	}
	return w, nil
}

// Describe implements settings.Kind.
func (s *store) Describe(w admin.Webhook) (id, line string) {
	parts := []string{"webhook " + w.Name + ": " + redactURL(w.URL)}
	add := func(isSet bool, text string) {
		if isSet {
			parts = append(parts, text)
		}
	}
	add(w.URL != redactURL(w.URL), "new URL")
	add(w.Secret != "", "new secret")
	add(w.SecretHeader != "", "secret in "+w.SecretHeader)
	add(w.CA != "", "CA "+digest.FromString(w.CA).Encoded()[:12])
	add(len(w.Repositories) > 0, "repositories "+strings.Join(w.Repositories, " "))
	add(len(w.Tags) > 0, "tags "+strings.Join(w.Tags, " "))
	add(len(w.Events) > 0, "events "+strings.Join(w.Events, " "))
	add(w.SkipCopies, "skips copies")
	add(w.Format != "", "format "+w.Format)
	add(w.ContentType != "", "content type "+w.ContentType)
	add(w.Batch > 0, fmt.Sprint("batches of ", w.Batch))
	add(w.Registry != "", "registry "+w.Registry)
	add(w.Zone != "", "from zone "+w.Zone)
	return w.Name, strings.Join(parts, ", ")
}

// Put implements settings.Kind. A webhook that exists keeps its place in the history.
func (s *store) Put(ctx context.Context, p *settings.Plan, w admin.Webhook) error {
	return s.put(ctx, p, w, false)
}

// put stages a normalized webhook. See setAndSeal for keepsSecret.
func (s *store) put(ctx context.Context, p *settings.Plan, w admin.Webhook, keepsSecret bool) error {
	hooks, err := s.loadFrom(p)
	if err != nil {
		return err
	}
	var next record
	old := findHook(hooks, w.Name)
	if old != nil {
		next = old.record
		next.Edits++
		if w.URL != old.URL { // see Normalize
			next.URLBy = p.Actor()
		}
	} else {
		next.AddedBy = p.Actor()
		next.ID = rand.Text()
		if next.Start, err = s.currentHistoryEnd(); err != nil {
			return err
		}
	}
	if err := s.setAndSeal(p, &next, w, keepsSecret); err != nil {
		return err
	}
	if w.SecretHeader != "" && next.SealedSecret == nil {
		return oci.ErrUnsupported.Because("the webhook %s has no secret to send in %s", w.Name, w.SecretHeader)
	}
	if old != nil {
		warnOfWiderFilter(p, old.Webhook, w)
		s.warnOfDroppedLogin(p, old, w)
		if err := s.repairIfUnreadable(ctx, p, old, &next); err != nil {
			return err
		}
	}
	s.warnOfLikelyMistakes(p, w)
	return s.table.Put(p, w.Name, next)
}

// repairIfUnreadable prepares next to continue if the secrets of old cannot be decrypted, or warns that
// those of next cannot be either.
func (s *store) repairIfUnreadable(ctx context.Context, p *settings.Plan, old *hook, next *record) error {
	if _, _, err := s.unseal(old); err == nil {
		return nil
	}
	if _, _, err := s.unseal(&hook{record: *next}); err != nil {
		p.Warnf("the webhook %s stays stalled: %v", old.Name, err)
		return nil
	}
	return s.skipOldChanges(ctx, p, old, next)
}

// currentHistoryEnd returns a mark for the current end of the history.
func (s *store) currentHistoryEnd() (startMark, error) {
	if s.cfg.Catalog == nil { // a dry run without a mesh
		return startMark{}, nil
	}
	at := s.cfg.Catalog.LogTime().UnixNano()
	_, newest, err := s.cfg.Catalog.HistoryAfter(0, 0)
	return startMark{LogTime: at, Number: newest}, err
}

func (s *store) warnOfLikelyMistakes(p *settings.Plan, w admin.Webhook) {
	if cmp.Or(w.Registry, s.cfg.RegistryName) == "" {
		p.Warnf("events of the webhook %s name the registry by the address of the sending node; if the receiver compares image names, set the webhook's registry", w.Name)
	}
	if w.Secret != "" && w.SecretHeader == "" && strings.Contains(w.URL, "type=cloudevents") {
		p.Warnf("Argo CD Image Updater checks no signature: if that is the receiver of the webhook %s, send the secret in the header X-Webhook-Secret", w.Name)
	}
	if w.Zone != "" && s.cfg.Catalog != nil && !slices.ContainsFunc(s.cfg.Catalog.Members(), func(m metadata.Member) bool { return m.Zone == w.Zone }) {
		p.Warnf("no member is in zone %s, so the events of the webhook %s wait until one joins", w.Zone, w.Name)
	}
}

// Delete implements settings.Kind; it uses only the Name. The leader deletes the cursor afterwards.
func (s *store) Delete(_ context.Context, p *settings.Plan, w admin.Webhook) error {
	if _, err := s.find(p, w.Name); err != nil {
		return err
	}
	return s.table.Delete(p, w.Name)
}

// resume re-enables a disabled webhook and ends its back-off, by incrementing its edit counter.
func (s *store) resume(ctx context.Context, actor, name string) error {
	_, err := settings.Update(ctx, s.cfg.Settings, actor, func(p *settings.Plan) error {
		hooks, err := s.loadFrom(p)
		h := findHook(hooks, name)
		if err != nil || h == nil {
			return err
		}
		next := h.record
		next.Edits++
		return s.table.Put(p, name, next)
	})
	if err != nil {
		return fmt.Errorf("resume webhook: %w", err)
	}
	return nil
}
