package admin

import (
	"encoding/json"
	"time"
)

// UpstreamEdit is the request of PATCH /flotilla/v1/upstreams. Its fields are those of Upstream. A nil
// field changes nothing, and an empty one returns to its default.
type UpstreamEdit struct {
	URL    *string `json:"url,omitempty"` // another scheme or host needs the stored secrets again
	Prefix *string `json:"prefix,omitempty"`

	Username *string `json:"username,omitempty"` // empty also removes the password
	Password *string `json:"password,omitempty"`
	Helper   *string `json:"helper,omitempty"`

	ClientCert *string `json:"clientCert,omitempty"` // empty also removes the key
	ClientKey  *string `json:"clientKey,omitempty"`

	ExpectLogin *bool          `json:"expectLogin,omitempty"`
	CacheCopies *int           `json:"cacheCopies,omitempty"`
	Allow       []string       `json:"allow,omitzero"`
	Deny        []string       `json:"deny,omitzero"`
	MinAge      *time.Duration `json:"minAge,omitempty"`
	CheckAfter  *time.Duration `json:"checkAfter,omitempty"`
	CA          *string        `json:"ca,omitempty"`
	Zones       []string       `json:"zones,omitzero"`
	Offline     *bool          `json:"offline,omitempty"`
}

// Apply returns u with the fields that e names.
func (e UpstreamEdit) Apply(u Upstream) Upstream {
	overwrite(&u.URL, e.URL)
	overwrite(&u.Prefix, e.Prefix)
	overwrite(&u.Username, e.Username)
	overwrite(&u.Password, e.Password)
	overwrite(&u.Helper, e.Helper)
	overwrite(&u.ClientCert, e.ClientCert)
	overwrite(&u.ClientKey, e.ClientKey)
	overwrite(&u.ExpectLogin, e.ExpectLogin)
	overwrite(&u.CacheCopies, e.CacheCopies)
	overwriteList(&u.Allow, e.Allow)
	overwriteList(&u.Deny, e.Deny)
	overwrite(&u.MinAge, e.MinAge)
	overwrite(&u.CheckAfter, e.CheckAfter)
	overwrite(&u.CA, e.CA)
	overwriteList(&u.Zones, e.Zones)
	overwrite(&u.Offline, e.Offline)
	return u
}

// SyncEdit is the request of PATCH /flotilla/v1/syncs. It is to Sync what UpstreamEdit is to Upstream.
type SyncEdit struct {
	Tags        []string       `json:"tags,omitzero"`
	Platforms   []string       `json:"platforms,omitzero"`
	Every       *time.Duration `json:"every,omitempty"`
	Prune       *bool          `json:"prune,omitempty"`
	ExcludeTags []string       `json:"excludeTags,omitzero"`
	Semver      *string        `json:"semver,omitempty"`
	Newest      *int           `json:"newest,omitempty"`
	Hours       *string        `json:"hours,omitempty"`
}

// Apply returns s with the fields that e names.
func (e SyncEdit) Apply(s Sync) Sync {
	overwriteList(&s.Tags, e.Tags)
	overwriteList(&s.Platforms, e.Platforms)
	overwrite(&s.Every, e.Every)
	overwrite(&s.Prune, e.Prune)
	overwriteList(&s.ExcludeTags, e.ExcludeTags)
	overwrite(&s.Semver, e.Semver)
	overwrite(&s.Newest, e.Newest)
	overwrite(&s.Hours, e.Hours)
	return s
}

// WebhookEdit is the request of PATCH /flotilla/v1/webhooks. It is to Webhook what UpstreamEdit is to
// Upstream.
type WebhookEdit struct {
	URL          *string `json:"url,omitempty"`    // another scheme or host needs the stored secret again
	Secret       *string `json:"secret,omitempty"` // empty removes the secret
	SecretHeader *string `json:"secretHeader,omitempty"`
	CA           *string `json:"ca,omitempty"`

	Repositories []string `json:"repositories,omitzero"`
	Tags         []string `json:"tags,omitzero"`
	Events       []string `json:"events,omitzero"`

	Format      *string `json:"format,omitempty"`
	ContentType *string `json:"contentType,omitempty"`
	SkipCopies  *bool   `json:"skipCopies,omitempty"`
	Registry    *string `json:"registry,omitempty"`
	Zone        *string `json:"zone,omitempty"`
	Batch       *int    `json:"batch,omitempty"`
}

// Apply returns w with the fields that e names.
func (e WebhookEdit) Apply(w Webhook) Webhook {
	overwrite(&w.URL, e.URL)
	overwrite(&w.Secret, e.Secret)
	overwrite(&w.SecretHeader, e.SecretHeader)
	overwrite(&w.CA, e.CA)
	overwriteList(&w.Repositories, e.Repositories)
	overwriteList(&w.Tags, e.Tags)
	overwriteList(&w.Events, e.Events)
	overwrite(&w.Format, e.Format)
	overwrite(&w.ContentType, e.ContentType)
	overwrite(&w.SkipCopies, e.SkipCopies)
	overwrite(&w.Registry, e.Registry)
	overwrite(&w.Zone, e.Zone)
	overwrite(&w.Batch, e.Batch)
	return w
}

// PinEdit has the fields of a Pin that do not identify it. It is to Pin what UpstreamEdit is to Upstream.
type PinEdit struct {
	Platform *string   `json:"platform,omitempty"`
	Copies   *int      `json:"copies,omitempty"`
	Names    *NameList `json:"names,omitempty"`
}

// Apply returns p with the fields that e names.
func (e PinEdit) Apply(p Pin) Pin {
	overwrite(&p.Platform, e.Platform)
	overwrite(&p.Copies, e.Copies)
	overwrite(&p.Names, e.Names)
	return p
}

// SitePinEdit is PinEdit for a SitePin.
type SitePinEdit struct {
	Platforms   []string  `json:"platforms,omitzero"`
	Newest      *int      `json:"newest,omitempty"`
	Together    *bool     `json:"together,omitempty"`
	Attachments []string  `json:"attachments,omitzero"`
	Names       *NameList `json:"names,omitempty"`

	WaitForUnmetered *time.Duration `json:"waitForUnmetered,omitempty"`

	// AllowsIncomplete accepts a list that replaces images with absent ones. It is the parameter allow-incomplete.
	AllowsIncomplete bool `json:"-"`
}

// Apply returns p with the fields that e names.
func (e SitePinEdit) Apply(p SitePin) SitePin {
	overwriteList(&p.Platforms, e.Platforms)
	overwrite(&p.Newest, e.Newest)
	overwrite(&p.Together, e.Together)
	overwrite(&p.WaitForUnmetered, e.WaitForUnmetered)
	overwriteList(&p.Attachments, e.Attachments)
	overwrite(&p.Names, e.Names)
	return p
}

// TeamEdit is PinEdit for a TeamEntry.
type TeamEdit struct {
	Folder *string  `json:"folder,omitempty"`
	Admins []string `json:"admins,omitzero"`
}

// Apply returns t with the fields that e names.
func (e TeamEdit) Apply(t TeamEntry) TeamEntry {
	overwrite(&t.Folder, e.Folder)
	overwriteList(&t.Admins, e.Admins)
	return t
}

// Edit changes some fields of an entry of type T.
type Edit[T any] interface{ Apply(T) T }

// EditOf returns the edit that names the fields of entry that are not empty, as a POST of entry does.
func EditOf[E Edit[T], T any](entry T) (edit E) {
	// An entry always encodes, and its edit has fields of the same names and types.
	text, _ := json.Marshal(entry)
	_ = json.Unmarshal(text, &edit)
	return edit
}

func overwrite[T ~string | bool | int | time.Duration](field, value *T) {
	if value != nil {
		*field = *value
	}
}

func overwriteList(field *[]string, value []string) {
	if value != nil {
		*field = value
	}
}
