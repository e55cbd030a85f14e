package mirror

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/textfile"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	settingPrefix = "upstream/" // and the folder of an upstream: a record in JSON
	maxUpstreams  = 100
	maxPatterns   = 100 // of each kind, and zones
	maxCA         = 64 << 10
	maxPassword   = 16 << 10 // tokens of cloud providers are long
)

// record is an upstream as the mesh keeps it.
type record struct {
	api.Upstream
	Sealed  []byte `json:"sealed,omitempty"`  // the password
	Removed bool   `json:"removed,omitempty"` // it is asked no more, and what is here is still served
	exceptions
}

// upstreamConfig is a record made ready to be used.
type upstreamConfig struct {
	record
	Folder      string
	Revision    uint64
	allow, deny []oci.Pattern
}

// IsOnline reports whether the registry may be asked.
func (u *upstreamConfig) IsOnline() bool { return !u.Offline && !u.Removed }

// upstreams is one reading of the settings; it never changes.
type upstreams struct {
	version  uint64
	byFolder map[string]*upstreamConfig
}

// settings reads the upstreams when they have changed.
type settings struct {
	last    atomic.Pointer[upstreams]
	loading sync.Mutex // held while the next is made
}

// loadUpstreams returns the upstreams as this node knows them now.
func (m *Mirror) loadUpstreams() (*upstreams, error) {
	s := &m.settings
	if last := s.last.Load(); last != nil && last.version == m.Catalog.SettingsVersion() {
		return last, nil
	}
	s.loading.Lock()
	defer s.loading.Unlock()
	version := m.Catalog.SettingsVersion() // first: what is read after it is as new at least
	if last := s.last.Load(); last != nil && last.version == version {
		return last, nil
	}
	all, err := m.Catalog.Settings(settingPrefix)
	if err != nil {
		return nil, err
	}
	next := &upstreams{version: version, byFolder: map[string]*upstreamConfig{}}
	for _, one := range all {
		u, err := readEntry(one)
		if err != nil {
			m.Log.Error("an upstream that this version cannot read is not mirrored", "key", one.Key, "error", err)
			continue
		}
		next.byFolder[u.Folder] = u
	}
	s.last.Store(next)
	return next, nil
}

func readEntry(one metadata.Setting) (*upstreamConfig, error) {
	u := &upstreamConfig{Folder: strings.TrimPrefix(one.Key, settingPrefix), Revision: one.Revision}
	err := json.Unmarshal(one.Value, &u.record)
	if err == nil {
		u.allow, err = patterns("allow", u.Allow)
	}
	if err == nil {
		u.deny, err = patterns("deny", u.Deny)
	}
	u.CheckAfter = cmp.Or(u.CheckAfter, time.Minute)
	if u.Folder == everything {
		u.Host = home(u.URL)
	}
	return u, err
}

func patterns(what string, list []string) ([]oci.Pattern, error) {
	if len(list) > maxPatterns {
		return nil, oci.ErrUnsupported.Because("%s: more than %d patterns", what, maxPatterns)
	}
	var all []oci.Pattern
	for _, text := range list {
		p, err := oci.ParsePattern(text)
		if err != nil {
			return nil, oci.ErrUnsupported.Because("%s %.80q: %v", what, text, err)
		}
		all = append(all, p)
	}
	return all, nil
}

// upstreamSet returns the upstreams as this node knows them now. Where the settings cannot
// be read, the last ones count.
func (m *Mirror) upstreamSet() *upstreams {
	all, err := m.loadUpstreams()
	if err != nil {
		if all = m.settings.last.Load(); all == nil {
			return &upstreams{}
		}
	}
	return all
}

// hostGrammar is that of a host that can be the first component of a repository,
// with a port or without.
var hostGrammar = regexp.MustCompile(`^[a-z0-9]+(?:[.-][a-z0-9]+)*(?::[0-9]{1,5})?$`)

var helperGrammar = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)

// check returns ErrUnsupported saying what is wrong with u, or nil.
func check(u api.Upstream) error {
	bad := func(format string, args ...any) error { return oci.ErrUnsupported.Because(format, args...) }
	if u.Host == everything {
		if u.URL == "" {
			return bad("an upstream for all names needs the URL of the registry")
		}
	} else if !hostGrammar.MatchString(u.Host) || !strings.ContainsAny(u.Host, ".:") && u.Host != "localhost" {
		return bad("%.80q is no host of a registry, such as docker.io or registry.example:5000", u.Host)
	}
	if at, err := url.Parse(u.URL); err != nil || u.URL != "" && (at.Host == "" || at.Scheme != "https" && at.Scheme != "http" || at.User != nil) {
		return bad("the URL must begin with https:// or http://, and hold no password")
	}
	switch {
	case u.Helper != "" && !helperGrammar.MatchString(u.Helper):
		return bad("%.80q is not the name of a credential helper, such as ecr-login", u.Helper)
	case u.Helper != "" && (u.Username != "" || u.Password != ""):
		return bad("either a user or a credential helper")
	case u.Password != "" && u.Username == "":
		return bad("a password without a user")
	case len(u.Username) > maxPassword || len(u.Password) > maxPassword || len(u.CA) > maxCA:
		return bad("user, password or authorities are too long")
	case u.CheckAfter < 0:
		return bad("tags are checked after %s: that is no time", u.CheckAfter)
	case len(u.Zones) > maxPatterns:
		return bad("more than %d zones", maxPatterns)
	}
	_, err := patterns("allow", u.Allow)
	if err == nil {
		_, err = patterns("deny", u.Deny)
	}
	return err
}

// Check implements api.UpstreamKeeper.CheckUpstream.
func Check(u api.Upstream) (api.Upstream, error) {
	u.Host = strings.ToLower(u.Host)
	if folderOf(u.Host) == dockerHub {
		u.Host = dockerHub
	}
	u.CheckAfter = cmp.Or(u.CheckAfter, time.Minute)
	if err := check(u); err != nil || u.CA == "" {
		return u, err
	}
	ca, err := textfile.Certificates([]byte(u.CA)) // without a key, which policy get would print
	if err != nil {
		return u, oci.ErrUnsupported.Because("the ca of %s %v", u.Host, err)
	}
	u.CA = string(ca)
	return u, nil
}

// Settings implements api.UpstreamKeeper.UpstreamSettings.
func (m *Mirror) Settings() (list []api.Upstream, err error) {
	all, err := m.loadUpstreams()
	if err != nil {
		return nil, err
	}
	for _, u := range all.byFolder {
		if !u.Removed {
			list = append(list, u.Spec())
		}
	}
	return list, nil
}

// Add implements api.UpstreamKeeper.AddUpstream.
func (m *Mirror) Add(ctx context.Context, actor string, u api.Upstream) (done api.UpstreamChange, err error) {
	if u, err = Check(u); err != nil {
		return done, err
	}
	if err := m.Catalog.Sync(ctx); err != nil {
		return done, err
	}
	all, err := m.loadUpstreams()
	if err != nil {
		return done, err
	}
	folder := folderOf(u.Host)
	was := all.byFolder[folder]
	switch {
	case was != nil || folder == everything:
	case len(all.byFolder) >= maxUpstreams:
		return done, oci.ErrDenied.Because("there are %d upstreams already, which is the most", maxUpstreams)
	default:
		if repo, err := m.within(ctx, folder, all.byFolder[everything]); err != nil {
			return done, err
		} else if repo != "" {
			return done, oci.ErrConflict.Because("the mesh has repositories of its own under %s/, such as %s", folder, repo)
		}
	}
	if was != nil && !was.IsOnline() && !u.Offline { // one that was removed may have been offline before
		done.Warnings = append(done.Warnings, u.Host+" is asked again: its tags replace any that were pushed here while it was offline, and a sync with --prune removes those that it lacks; to stop that, add it again with --offline")
	}
	r := record{Upstream: u}
	r.Password = ""
	switch {
	case u.Password != "":
		if r.Sealed, err = m.Seal(sealedFor(folder), u.Password); err != nil {
			return done, err
		}
	case was != nil && u.Username != "" && was.Username == u.Username && was.URL == u.URL:
		r.Sealed = was.Sealed // other settings changed
	}
	if folder == everything {
		done.Everywhere, err = m.addEverything(ctx, actor, all, r)
		return done, err
	}
	var revision uint64
	if was != nil {
		revision = was.Revision
	}
	done.Everywhere, err = m.write(ctx, actor, folder, &r, revision)
	return done, err
}

// sealedFor says what the password of an upstream is for.
func sealedFor(folder string) string { return "upstream " + folder }

// within returns a repository under a folder that is not mirrored from another upstream,
// or "".
func (m *Mirror) within(ctx context.Context, folder string, other *upstreamConfig) (string, error) {
	list, err := m.Catalog.Repositories(ctx, metadata.Page{N: 1}, func(repo string) bool {
		return strings.HasPrefix(repo, folder+"/") && (other == nil || !other.covers(repo))
	})
	if err != nil || len(list.Items) == 0 {
		return "", err
	}
	return list.Items[0], nil
}

func (m *Mirror) write(ctx context.Context, actor, folder string, r *record, revision uint64) (everywhere bool, err error) {
	var value []byte
	if r != nil {
		if value, err = json.Marshal(r); err != nil {
			return false, fmt.Errorf("encode upstream: %w", err)
		}
	}
	everywhere, err = m.Catalog.Change(ctx, actor, metadata.Change{Key: settingPrefix + folder, Value: value, If: &revision})
	if errors.Is(err, oci.ErrConflict) {
		err = oci.ErrConflict.Because("another request changed this upstream at the same time; try again")
	}
	return everywhere, err
}

// Remove implements api.UpstreamKeeper.RemoveUpstream. While there are images of the
// upstream, its record says that they are mirrored: they are served, and nobody may
// push to them.
func (m *Mirror) Remove(ctx context.Context, actor, host string) (done api.UpstreamChange, err error) {
	if err := m.Catalog.Sync(ctx); err != nil {
		return done, err
	}
	folder, all := folderOf(host), m.upstreamSet()
	if folder == everything {
		return m.removeEverything(ctx, actor, all)
	}
	u := all.byFolder[folder]
	if u == nil {
		return done, oci.ErrNotFound.Because("%.80q is not mirrored", host)
	}
	repo, err := m.within(ctx, folder, all.byFolder[everything])
	if err != nil {
		return done, err
	}
	var left *record
	if repo != "" {
		left = &record{Upstream: api.Upstream{Host: u.Host, Allow: u.Allow, Deny: u.Deny}, Removed: true}
		done.Warnings = append(done.Warnings, fmt.Sprintf("images of %s that are here stay, and are served; delete them, and remove it again, to use the names under %s/ for others", u.Host, folder))
	}
	done.Everywhere, err = m.write(ctx, actor, folder, left, u.Revision)
	return done, err
}

// Upstreams returns all upstreams by host, as this node knows them.
func (m *Mirror) Upstreams(ctx context.Context) ([]api.UpstreamStatus, error) {
	if err := m.Catalog.Sync(ctx); err != nil {
		return nil, err
	}
	all, err := m.loadUpstreams()
	if err != nil {
		return nil, err
	}
	return m.statuses(ctx, slices.Collect(maps.Values(all.byFolder))), nil
}
