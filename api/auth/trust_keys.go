package auth

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/flotilla-registry/flotilla/api/idp"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// These constants pace the fetching of an issuer's keys.
const (
	keyRefreshInterval = 15 * time.Minute // bounds how long a key is accepted after its issuer has withdrawn it
	keyRetryInterval   = time.Minute      // after a failure
	minFetchInterval   = 10 * time.Second // at the leader, however many tokens with unknown keys arrive
	minRequestInterval = time.Second      // between the requests of one node to the leader
	keyFetchTimeout    = 10 * time.Second
	keyStoreTimeout    = 3 * time.Second
)

// keyFetchActor is the author of fetched keys in the log. No account can have this name.
const keyFetchActor = "key refresh"

// pacer lets one attempt run at a time, with a pause between two.
type pacer struct {
	lock      chan struct{} // held during an attempt; guards the other fields
	endedAt   time.Time
	hasFailed bool
}

// runIfDue calls attempt, unless the previous attempt ended less than interval ago. It first waits for any
// attempt in progress. After a failure, the interval is at most keyRetryInterval.
func (p *pacer) runIfDue(ctx context.Context, now func() time.Time, interval time.Duration, attempt func() error) error {
	select {
	case p.lock <- struct{}{}:
		defer func() { <-p.lock }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if p.hasFailed {
		interval = min(interval, keyRetryInterval)
	}
	if now().Sub(p.endedAt).Abs() < interval { // a clock that was set back must not stop the attempts
		return nil
	}
	err := attempt()
	p.endedAt = now()
	p.hasFailed = err != nil
	return err
}

// issuerPacers holds a pacer for each issuer. New certificates get a new one, so that a correction
// takes effect at once.
type issuerPacers struct{ byIssuer *lru.Cache[[2]string, *pacer] }

func newIssuerPacers() issuerPacers {
	byIssuer, _ := lru.New[[2]string, *pacer](2 * maxTrustEntries)
	return issuerPacers{byIssuer}
}

func (p issuerPacers) pacerFor(issuer *trustedIssuer) *pacer {
	key := [2]string{issuer.name, issuer.ca}
	if known, ok := p.byIssuer.Get(key); ok {
		return known
	}

	added := &pacer{lock: make(chan struct{}, 1)}
	if concurrent, exists, _ := p.byIssuer.PeekOrAdd(key, added); exists {
		return concurrent
	}
	return added
}

// RefreshDueKeys fetches the keys of all trusted issuers that are due, and creates the mesh's first signing
// key. Call it often, at the leader only.
func (a *Authority) RefreshDueKeys(ctx context.Context) {
	s, err := a.currentSnapshot()
	if err != nil {
		return // the health check reports this error
	}
	var running sync.WaitGroup
	for _, issuer := range s.trust.issuersWithFetchedKeys() {
		interval := keyRefreshInterval
		if _, isStored := s.trust.fetched[issuer.settingKey]; !isStored {
			interval = minFetchInterval
		}
		running.Go(func() { a.refreshKeysIfDue(ctx, issuer, interval) })
	}
	a.createFirstSigningKey(ctx, s)
	running.Wait()
}

// RefreshIssuerKeys fetches the keys of one trusted issuer, unless that was done moments ago. The leader
// calls it for another node's Config.RequestKeys. The outcome is in the settings.
func (a *Authority) RefreshIssuerKeys(ctx context.Context, name string) error {
	s, err := a.currentSnapshot()
	if err != nil {
		return err
	}
	issuer := s.trust.issuers[name]
	if issuer == nil || !issuer.isFetched {
		return oci.ErrNotFound.Because("the keys of %.200q are not fetched", name)
	}
	// The fetch outlives the client that caused it. Otherwise a stranger could use up each turn by hanging up.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), keyFetchTimeout+keyStoreTimeout)
	defer cancel()
	a.refreshKeysIfDue(ctx, issuer, minFetchInterval)
	return nil
}

func (a *Authority) refreshKeysIfDue(ctx context.Context, issuer *trustedIssuer, interval time.Duration) {
	err := a.keyFetches.pacerFor(issuer).runIfDue(ctx, a.now, interval, func() error {
		keys, fetchErr := a.fetchIssuerKeys(ctx, issuer)
		if err := a.storeIssuerKeys(ctx, issuer.name, keys, fetchErr); err != nil {
			return err
		}
		return fetchErr
	})
	if err != nil && ctx.Err() == nil {
		a.log.Warn("cannot refresh the keys of a trusted issuer; the stored keys stay in use", "issuer", issuer.name, "error", err)
	}
}

func (a *Authority) fetchIssuerKeys(ctx context.Context, issuer *trustedIssuer) (idp.KeySet, error) {
	ctx, cancel := context.WithTimeout(ctx, keyFetchTimeout)
	defer cancel()
	client, err := idp.NewClient(idp.ClientOptions{CA: issuer.ca, CheckHost: a.checkHost, Network: a.network})
	if err != nil {
		return idp.KeySet{}, err
	}
	provider, err := idp.Discover(ctx, client, issuer.name)
	if err != nil {
		return idp.KeySet{}, err
	}
	return idp.FetchKeys(ctx, client, provider.KeysURL)
}

// storeIssuerKeys commits the result of a key fetch to the mesh's settings, if it differs from the stored
// result. A failed fetch records the error and keeps the stored keys.
func (a *Authority) storeIssuerKeys(ctx context.Context, name string, keys idp.KeySet, fetchErr error) error {
	ctx, cancel := context.WithTimeout(ctx, keyStoreTimeout)
	defer cancel()
	_, err := a.updateSettings(ctx, keyFetchActor, func(s *snapshot) ([]settings.Change, error) {
		issuer := s.trust.issuers[name]
		if issuer == nil || !issuer.isFetched { // removed during the fetch
			return nil, nil
		}
		old := s.trust.fetched[issuer.settingKey]
		next := issuerKeysRecord{Keys: keys.String()}
		if fetchErr != nil {
			next = issuerKeysRecord{Keys: old.record.Keys, Failure: fetchErr.Error(), FailingSince: old.record.FailingSince}
			if next.FailingSince.IsZero() {
				next.FailingSince = a.now().UTC().Truncate(time.Second)
			}
		}
		if next.Keys == old.record.Keys && withoutDigits(next.Failure) == withoutDigits(old.record.Failure) {
			return nil, nil
		}
		value, err := json.Marshal(next)
		return []settings.Change{{Key: issuer.settingKey, Value: value, If: &old.revision}}, err
	})
	return err
}

// withoutDigits drops the ports, addresses and times in which reports of one cause differ.
func withoutDigits(text string) string {
	return strings.Join(strings.FieldsFunc(text, unicode.IsDigit), "")
}

// requestIssuerKeys asks the leader to refresh an issuer's keys, and waits until this node has the result. It
// ignores errors, because without a leader the stored keys stay in use.
func (a *Authority) requestIssuerKeys(ctx context.Context, issuer *trustedIssuer) {
	_ = a.keyRequests.pacerFor(issuer).runIfDue(ctx, a.now, minRequestInterval, func() error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), keyFetchTimeout+keyStoreTimeout) // other logins wait for this request
		defer cancel()
		if err := a.requestKeys(ctx, issuer.name); err != nil {
			return err
		}
		return a.settings.Sync(ctx)
	})
}

// requestKeysOfNewIssuers requests the keys of the issuers that a document has added, and returns warnings
// for the client that applied the document.
func (a *Authority) requestKeysOfNewIssuers(ctx context.Context, names []string) (warnings []string) {
	s, err := a.currentSnapshot()
	if err != nil {
		return nil
	}
	var running sync.WaitGroup
	for _, name := range names {
		if issuer := s.trust.issuers[name]; issuer != nil {
			running.Go(func() { a.requestIssuerKeys(ctx, issuer) })
		}
	}
	running.Wait()
	return a.IssuerWarnings()
}

// IssuerWarnings returns one status warning for each trusted issuer whose keys are missing or cannot be
// refreshed. It reads replicated settings, so all nodes report the same.
func (a *Authority) IssuerWarnings() (lines []string) {
	s, err := a.currentSnapshot()
	if err != nil {
		return nil // the health check reports this error
	}
	for _, issuer := range s.trust.issuersWithFetchedKeys() {
		switch record := s.trust.fetched[issuer.settingKey].record; {
		case record.Keys == "" && record.Failure == "":
			lines = append(lines, fmt.Sprintf("the leader has not fetched the keys of %s yet, so its tokens are refused", issuer.name))
		case record.Keys == "":
			lines = append(lines, fmt.Sprintf("the leader cannot fetch the keys of %s, so its tokens are refused: %s", issuer.name, record.Failure))
		case record.Failure != "":
			lines = append(lines, fmt.Sprintf("the leader has been unable to refresh the keys of %s since %s, so tokens with newer keys are refused: %s",
				issuer.name, record.FailingSince.Format(time.RFC3339), record.Failure))
		}
	}
	return lines
}

// unknownKeyWarningTTL is how long the status reports a token with an unknown key.
const unknownKeyWarningTTL = 15 * time.Minute

// unknownKeyRefusal is the last token that had an unknown key, of an issuer whose keys the document gives.
type unknownKeyRefusal struct {
	issuer *trustedIssuer // as it was then
	at     time.Time
}

// noteUnknownKey records a refusal for the status. issuer may be nil.
func (a *Authority) noteUnknownKey(issuer *trustedIssuer) {
	if issuer != nil && slices.ContainsFunc(issuer.entries, func(e *trustEntry) bool { return e.ownKeys.String() != "" }) {
		a.lastUnknownKey.Store(&unknownKeyRefusal{issuer, a.now()})
	}
}

// listUnknownKeyWarnings returns a status warning if this node has recently refused a token for a key that the
// operator may have to apply. Applying other keys for the issuer ends the warning.
func (a *Authority) listUnknownKeyWarnings() []string {
	last := a.lastUnknownKey.Load()
	s, err := a.currentSnapshot()
	if last == nil || err != nil || a.now().Sub(last.at).Abs() >= unknownKeyWarningTTL {
		return nil
	}
	current := s.trust.issuers[last.issuer.name]
	if current == nil || !slices.EqualFunc(current.entries, last.issuer.entries, func(a, b *trustEntry) bool { return a.id == b.id }) {
		return nil
	}
	return []string{fmt.Sprintf("this node has recently refused tokens of %s that none of the keys in the section trust has signed; "+
		"if the issuer has a new key, apply the section again with it", current.name)}
}
