package auth

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/idp"
	"github.com/flotilla-registry/flotilla/api/settings"
)

// These are the settings keys of workload identity. Fetched keys are stored apart from the entries, so
// that a rotation at the issuer does not change the configuration document.
const (
	trustPrefix      = settingsPrefix + "trust/"
	trustEntryPrefix = trustPrefix + "entry/" // followed by trustEntry.id; holds an admin.TrustEntry
	issuerKeysPrefix = trustPrefix + "keys/"  // followed by the shortHash of an issuer; holds an issuerKeysRecord
)

// issuerKeysRecord is the stored result of fetching the keys of one issuer.
type issuerKeysRecord struct {
	Keys         string    `json:"keys,omitempty"`    // from the last fetch that succeeded
	Failure      string    `json:"failure,omitempty"` // why the last fetch failed; empty if it did not
	FailingSince time.Time `json:"failingSince,omitzero"`
}

// trustSet is the parsed section "trust", with the fetched keys. It is immutable once built.
type trustSet struct {
	isConfigured bool // also set by an entry that cannot be parsed
	issuers      map[string]*trustedIssuer
	fetched      map[string]fetchedKeys // by settings key
}

// fetchedKeys is a parsed issuerKeysRecord.
type fetchedKeys struct {
	record   issuerKeysRecord
	keys     idp.KeySet
	revision uint64
}

// trustedIssuer holds the entries that have one issuer name. Several Kubernetes clusters may share it.
type trustedIssuer struct {
	name       string
	settingKey string // of its issuerKeysRecord
	isFetched  bool   // an entry has no keys of its own
	ca         string // the certificates of all such entries
	entries    []*trustEntry
}

// trustEntry is a parsed admin.TrustEntry.
type trustEntry struct {
	id       string
	audience string
	ownKeys  idp.KeySet // empty if the keys are fetched
	bindings []trustBinding

	revision         uint64        // of the stored entry
	passwordLifetime time.Duration // 0 if tokens cannot be exchanged

	bindingIDs map[string]bool // for the check on every request
}

// trustBinding is a parsed admin.TrustedRobot.
type trustBinding struct {
	id     string // changes with the audience, the robot and the claims, which ends the logins made under the old ones
	robot  string
	claims map[string]string
}

// bindingIDLength is the number of hex digits in trustBinding.id. Every request of a workload carries one.
const bindingIDLength = 16

// shortHash identifies a list of texts by 128 bits.
func shortHash(parts ...string) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", parts))
	return hex.EncodeToString(sum[:16])
}

// trustEntryID returns the identity of a normalized entry.
func trustEntryID(e admin.TrustEntry) string { return shortHash(e.Issuer, e.Audience, e.Keys) }

// addRecord parses a setting under trustPrefix. A record that it cannot parse grants nothing.
func (t *trustSet) addRecord(record settings.Record) error {
	if t.issuers == nil {
		t.issuers = map[string]*trustedIssuer{}
		t.fetched = map[string]fetchedKeys{}
	}
	if strings.HasPrefix(record.Key, issuerKeysPrefix) {
		stored := fetchedKeys{revision: record.Revision}
		err := decodeStrictJSON(record.Value, &stored.record)
		if err == nil && stored.record.Keys != "" {
			stored.keys, err = idp.ParseKeys([]byte(stored.record.Keys))
		}
		if err != nil {
			stored.record = issuerKeysRecord{} // the next fetch replaces it
		}
		t.fetched[record.Key] = stored
		return err
	}
	t.isConfigured = true
	var e admin.TrustEntry
	if err := decodeStrictJSON(record.Value, &e); err != nil { // an unknown field may be a restriction
		return err
	}
	return t.addEntry(e, record.Revision)
}

func (t *trustSet) addEntry(e admin.TrustEntry, revision uint64) (err error) {
	entry := &trustEntry{id: trustEntryID(e), revision: revision, audience: e.Audience, bindingIDs: map[string]bool{}}
	if e.Keys != "" {
		if entry.ownKeys, err = idp.ParseKeys([]byte(e.Keys)); err != nil {
			return err
		}
	}
	if entry.passwordLifetime, err = parsePasswordLifetime(e.PasswordLifetime); err != nil {
		return err
	}
	for _, r := range e.Robots {
		if err := checkTrustedRobot(e.Issuer, r); err != nil {
			return err
		}
		id := shortHash(e.Audience, r.Robot, describeClaims(r.Claims))[:bindingIDLength]
		entry.bindings = append(entry.bindings, trustBinding{id, r.Robot, r.Claims})
		entry.bindingIDs[id] = true
		if entry.passwordLifetime > 0 {
			entry.bindingIDs[entry.passwordBindingID(id)] = true
		}
	}
	issuer := t.issuers[e.Issuer]
	if issuer == nil {
		issuer = &trustedIssuer{name: e.Issuer, settingKey: issuerKeysPrefix + shortHash(e.Issuer)}
		t.issuers[e.Issuer] = issuer
	}
	if e.Keys == "" && !isInClusterIssuer(e.Issuer) {
		issuer.isFetched = true
		if e.CA != "" {
			issuer.ca += e.CA + "\n"
		}
	}
	issuer.entries = append(issuer.entries, entry)
	return nil
}

// keysOf returns the keys that verify the tokens of an entry.
func (t *trustSet) keysOf(issuer *trustedIssuer, e *trustEntry) idp.KeySet {
	if e.ownKeys.String() != "" {
		return e.ownKeys
	}
	return t.fetched[issuer.settingKey].keys
}

// issuersWithFetchedKeys returns the issuers whose keys the leader fetches, sorted by name.
func (t *trustSet) issuersWithFetchedKeys() (issuers []*trustedIssuer) {
	for _, name := range slices.Sorted(maps.Keys(t.issuers)) {
		if t.issuers[name].isFetched {
			issuers = append(issuers, t.issuers[name])
		}
	}
	return issuers
}

// robotNames returns the robots that any entry names, sorted.
func (t *trustSet) robotNames() (names []string) {
	for _, issuer := range t.issuers {
		for _, e := range issuer.entries {
			for _, b := range e.bindings {
				names = append(names, b.robot)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// stillAllows reports whether the workload login w is still trusted.
func (t *trustSet) stillAllows(w *workloadLogin) bool { return t.findEntryOf(w) != nil }

// findEntryOf returns the trust entry that has both the robot binding and the signing key that w used, or nil.
func (t *trustSet) findEntryOf(w *workloadLogin) *trustEntry {
	issuer := t.issuers[w.Issuer]
	if issuer == nil {
		return nil
	}
	for _, e := range issuer.entries {
		if e.bindingIDs[w.Binding] && t.keysOf(issuer, e).HasShortThumbprint(w.Key) {
			return e
		}
	}
	return nil
}

// findMismatches returns the sorted names of the binding's claims that the token does not match.
func (b trustBinding) findMismatches(token *idp.Token) (names []string) {
	for name, wanted := range b.claims {
		prefix, isPrefix := strings.CutSuffix(wanted, "*")
		if !slices.ContainsFunc(token.Claim(name), func(value string) bool { return (isPrefix && strings.HasPrefix(value, prefix)) || value == wanted }) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}
