package auth

import (
	"context"
	"encoding/json"
	"net"
	"net/http"
	"net/netip"
	"strings"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	// openKey holds an openRecord. A mesh is created with it.
	openKey = "!open"
	// closedNodePrefix is followed by the name of a node that has had logins of its own while openKey was absent.
	closedNodePrefix = openKey + "/closed-at/"
)

// ErrNotOpen refuses a client of a mesh that has no accounts and is not open.
var ErrNotOpen = oci.ErrUnauthorized.Because("this registry has no accounts yet, so it serves only its own machine; " +
	"there, run flotilla user add NAME --admin, or allow pulls with anonymous.pull in flotilla apply, " +
	"or run flotilla settings set open to let everyone push and delete")

// Openness is the state of the setting open, which matters only while there are no accounts.
type Openness int

const (
	// Closed serves only local clients, and what the policy allows anonymous ones.
	Closed Openness = iota
	// Opened lets every client pull, push and delete.
	Opened
	// OpenByUpgrade is Opened for a mesh that was created before the setting existed.
	OpenByUpgrade
)

type openRecord struct {
	IsOpen bool `json:"open"`
}

// OpenSetting returns the change that stores the setting open.
func OpenSetting(isOpen bool) settings.Change {
	value, _ := json.Marshal(openRecord{IsOpen: isOpen}) // a boolean can always be encoded
	return settings.Change{Key: openKey, Value: value}
}

// LoadOpenness reads the setting open, as it applies at the named node. Pass "" for the whole mesh.
func LoadOpenness(from settings.Reader, node string) (Openness, error) {
	records, err := from.List(openKey)
	if err != nil {
		return Closed, err
	}

	openness := OpenByUpgrade
	for _, r := range records {
		var stored openRecord
		switch {
		case r.Key == openKey && json.Unmarshal(r.Value, &stored) == nil && stored.IsOpen:
			return Opened, nil
		case r.Key == openKey, r.Key == closedNodePrefix+node:
			openness = Closed
		}
	}
	return openness, nil
}

// HasAccounts reports whether clients can log in at this node by any means. It returns true if the settings
// cannot be read.
func (a *Authority) HasAccounts() bool {
	s, err := a.currentSnapshot()
	return err != nil || !a.hasNoAccounts(s)
}

// hasNoAccounts reports whether the mesh has no accounts, trusted issuers, single sign-on or token server,
// and this node accepts neither an htpasswd file nor client certificates.
func (a *Authority) hasNoAccounts(s *snapshot) bool {
	return len(s.accounts) == 0 && !s.hasExternalLogin() && a.htpasswd == nil && !a.acceptsClientCerts
}

// Openness returns the setting in effect at this node. It is Closed if there are accounts, if the settings
// cannot be read, or if the node has no mesh yet. Such a node tells anyone its status, and Prove refuses the rest.
func (a *Authority) Openness() Openness {
	s, err := a.currentSnapshot()
	if err != nil || !a.hasNoAccounts(s) || a.meshID() == "" {
		return Closed
	}
	return s.openness
}

// IsOpenIn reports whether every client may do everything at this node, by the settings in from, which may be a plan.
func (a *Authority) IsOpenIn(from settings.Reader) (bool, error) {
	openness, err := LoadOpenness(from, a.nodeName)
	if err != nil || openness == Closed {
		return false, err
	}

	records, err := from.List(settingsPrefix)
	return err == nil && a.hasNoAccounts(a.parseSettings(records)), err
}

// StageOpen adds a change of the setting open to a plan.
func StageOpen(p *settings.Plan, isOpen bool) error {
	records, err := p.List(openKey)
	var revision uint64
	if len(records) > 0 && records[0].Key == openKey {
		revision = records[0].Revision
	}

	change := OpenSetting(isOpen)
	change.If = &revision
	p.Stage(change)
	return err
}

// IsOpenTo reports whether the client of r may do everything without a login, except use the admin API.
func (a *Authority) IsOpenTo(r *http.Request) bool {
	s, err := a.currentSnapshot()
	return err == nil && a.hasNoAccounts(s) && a.isOpenTo(s, a.identifyWithoutAccounts(r))
}

func (a *Authority) isOpenTo(s *snapshot, p Principal) bool {
	return p.external == nil && a.hasNoAccounts(s) && (p.isLocal || s.openness != Closed)
}

// IsReadableByAllClients reports whether every client that may pull anything may also pull repo.
func (a *Authority) IsReadableByAllClients(repo string) bool {
	s, err := a.currentSnapshot()
	hasOneKindOfClient := err == nil && a.hasNoAccounts(s) && len(s.policy.anonymous) == 0
	return hasOneKindOfClient || a.IsPublic(repo)
}

// identifyWithoutAccounts returns the anonymous sender of r, whose credentials cannot be checked.
func (a *Authority) identifyWithoutAccounts(r *http.Request) Principal {
	return Principal{isLocal: a.isFromLocalClient(r)}
}

// isFromLocalClient reports whether r comes from a loopback address, and nothing shows that it was sent on behalf of
// another machine.
func (a *Authority) isFromLocalClient(r *http.Request) bool {
	remote, err := netip.ParseAddrPort(r.RemoteAddr)
	if err != nil || !remote.Addr().IsLoopback() {
		return false
	}

	// By default, nginx adds no header, but speaks HTTP/1.0.
	if parseForwardedHeaders(r.Header).isProxied || !r.ProtoAtLeast(1, 1) || a.isListedProxy(remote.Addr()) {
		return false
	}

	// Any web site can point its own name at this machine, and have a local browser send changes to it.
	name, _ := splitHost(r.Host)
	return r.Header.Get("Origin") == "" || strings.EqualFold(name, "localhost") || net.ParseIP(name) != nil
}

// refuseAnonymous returns refusal, or ErrNotOpen if no login could help.
func (a *Authority) refuseAnonymous(s *snapshot, refusal error) error {
	if a.hasNoAccounts(s) {
		return ErrNotOpen
	}
	return refusal
}

// CloseAfterUpgrade ends OpenByUpgrade once there are accounts, so that their removal opens nothing. The
// logins of one node close only that node, because the clients of the others have never needed any.
func (a *Authority) CloseAfterUpgrade(ctx context.Context) error {
	s, err := a.currentSnapshot()
	if err != nil || s.openness != OpenByUpgrade || a.hasNoAccounts(s) {
		return err
	}

	change := OpenSetting(false)
	if len(s.accounts) == 0 && !s.hasExternalLogin() {
		change.Key = closedNodePrefix + a.nodeName
	}
	change.If = new(uint64) // the operator may just have stated the setting

	_, err = a.settings.Change(ctx, "", change)
	return err
}

// CloseIfUnused turns the setting open off if accounts override it, so that their loss opens nothing.
func (a *Authority) CloseIfUnused(ctx context.Context) error {
	s, err := a.currentSnapshot()
	if err != nil || s.openness != Opened || (len(s.accounts) == 0 && !s.hasExternalLogin()) {
		return err
	}

	_, err = a.settings.Change(ctx, "", OpenSetting(false))
	return err
}

// OpenWarnings returns the status warning of a mesh that is open although its operator has not said so.
func (a *Authority) OpenWarnings() []string {
	if a.Openness() != OpenByUpgrade {
		return nil
	}
	return []string{"the mesh has no accounts and stays open after its upgrade: every client can pull, push and delete"}
}
