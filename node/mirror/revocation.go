package mirror

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// If an upstream keeps refusing the mesh's account a private repository, the copies are served for a
// grace period (Config.Withdrawn), and refused after that. Only the time between the registry's own
// refusals counts, so an outage withdraws nothing. Tag lookups notice a refusal by themselves. Pulls
// by digest never reach the upstream, so they trigger a periodic access check.

const (
	defaultGracePeriod   = 24 * time.Hour // default of Config.Withdrawn
	accessChecksPerGrace = 24             // access checks in one grace period
	// minRefusals is the number of refusals that a withdrawal needs. With fewer, two glitches a day
	// apart would be enough.
	minRefusals = 3
	// refusalTTL is how long a refusal is remembered and reported if the upstream is not asked again.
	refusalTTL = 7 * 24 * time.Hour
)

// refusal is the coordinator's record of an upstream that refuses the account a repository.
type refusal struct {
	count    int           // of the refusals that were at least Config.Pause apart
	duration time.Duration // sum of the times between consecutive refusals
	last     time.Time     // of the last counted refusal; zero if another failure came after it
}

// withResult returns r updated with err, the result of a request at the time now. Refusals less than gap
// apart count as a single refusal, because one pull makes several requests.
func (r refusal) withResult(err error, now time.Time, gap time.Duration) refusal {
	switch {
	case err == nil, oci.IsManifestUnknown(err), errors.Is(err, oci.ErrBlobUnknown), isNarrowRefusal(err):
		return refusal{}
	case !isAccountRefusal(err):
		r.last = time.Time{}
	case r.last.IsZero():
		r.count++
		r.last = now
	case now.Sub(r.last) >= gap:
		r.count, r.duration, r.last = r.count+1, r.duration+now.Sub(r.last), now
	}
	return r
}

func (r refusal) exceedsGracePeriod(grace time.Duration) bool {
	return r.count >= minRefusals && r.duration > grace
}

// accessState is the result of this node's last access check for a repository.
type accessState struct {
	revision   uint64        // of the upstream; a change of its settings makes the state void
	err        error         // set once the grace period has ended
	refusedFor time.Duration // the part of the grace period that has passed
	nextCheck  time.Time     // when the next check is due
}

// isRevocable reports whether refusals by u withdraw its copies. A site keeps serving those of its
// centre: withdrawing them would stop no thief, and would stop every site after a restore of the centre.
func isRevocable(u *upstreamConfig) bool { return u.HasAccount() && !u.IsCentre() }

// accessCheckInterval returns the time between the access checks of a repository. It is short while
// copies are refused, so that restored access is noticed soon.
func (m *Mirror) accessCheckInterval(isRevoked bool) time.Duration {
	if isRevoked {
		return min(m.Withdrawn/accessChecksPerGrace, time.Minute)
	}
	return m.Withdrawn / accessChecksPerGrace
}

// checkNotRevoked returns an error if cached copies of q.Repo may no longer be served. If a check is
// due, it runs in the background and affects only later requests, so no client waits for the
// upstream.
func (m *Mirror) checkNotRevoked(ctx context.Context, u *upstreamConfig, q lookupRequest) error {
	if !u.IsOnline() || !isRevocable(u) {
		return nil
	}
	state, _ := m.accessStates.Get(q.Repo)
	if state.revision != u.Revision {
		state = accessState{revision: u.Revision}
	}
	currentErr := state.err
	if time.Now().Before(state.nextCheck) {
		return currentErr
	}
	if state.refusedFor > 0 {
		q.Denied = time.Now().Add(-state.refusedFor)
	}
	schedule := func() {
		state.nextCheck = time.Now().Add(m.accessCheckInterval(state.err != nil))
		m.accessStates.Put(q.Repo, state, refusalTTL)
	}
	schedule() // keeps concurrent requests from starting a check too
	m.background.Start(ctx, func(ctx context.Context) {
		f, err := m.askCoordinator(ctx, u, q)
		switch {
		case errors.Is(err, oci.ErrDenied):
			state.err = err
			state.refusedFor = m.Withdrawn
		case err != nil:
			return // other errors say nothing about the account
		case f.Denied.IsZero():
			state.err = nil
			state.refusedFor = 0
		default:
			state.err = nil
			state.refusedFor = f.RefusedFor
		}
		schedule()
	})
	return currentErr
}

// restoreAccess lifts this node's refusal of repo, one of whose tags the upstream has just confirmed.
func (m *Mirror) restoreAccess(repo string) {
	if state, _ := m.accessStates.Get(repo); state.refusedFor > 0 {
		m.accessStates.Remove(repo)
	}
}

// lookupAccess checks, as the coordinator, whether the account may still read a repository. It sends
// a HEAD for content that the mesh has, which does not count as a pull.
func (o *upstreamClient) lookupAccess(ctx context.Context, q lookupRequest) (lookupResult, error) {
	if _, isChecked := o.accessChecks.Get(q.Repo); !isChecked {
		o.inheritRefusal(q)
		_, _ = o.withStaleTimeoutIfCached(ctx, q, func(ctx context.Context) (lookupResult, error) { // trackRefusal gets the result
			return o.shareLookup(ctx, reference{q.Repo, "check access"}, func(ctx context.Context) (f lookupResult, err error) {
				if q.Blob {
					_, err = o.registry.HeadBlob(ctx, q.Name, q.Have)
				} else {
					_, err = o.registry.Head(ctx, q.Name, q.Reference)
				}
				o.recordResult(err)
				o.trackRefusal(q.Repo, err)
				if err == nil && !q.Blob {
					o.learnVisibility(ctx, q.Repo, q.Name, q.Have, 0)
				}
				return f, err
			})
		})
		o.accessChecks.Put(q.Repo, struct{}{}, o.m.accessCheckInterval(o.isRevoked(q.Repo))/2)
	}
	if o.isRevoked(q.Repo) {
		return lookupResult{}, o.revokedError()
	}
	f := lookupResult{Digest: q.Have}
	if r, isRefused := o.refusals.Get(q.Repo); isRefused {
		f.Denied = time.Now().Add(-r.duration)
		f.RefusedFor = r.duration
	}
	return f, nil
}

// inheritRefusal continues the grace period that an earlier coordinator began. The copies are
// withdrawn only if this coordinator is refused too.
func (o *upstreamClient) inheritRefusal(q lookupRequest) {
	o.refusalsMu.Lock()
	defer o.refusalsMu.Unlock()
	if _, isKnown := o.refusals.Get(q.Repo); !isKnown && !q.Denied.IsZero() && o.isPrivate(q.Repo) {
		o.refusals.Put(q.Repo, refusal{count: minRefusals - 1, duration: time.Since(q.Denied)}, refusalTTL)
	}
}

// trackRefusal updates the record of the upstream's refusals of a private repo. err must be the result of a
// request that was actually sent to the upstream.
func (o *upstreamClient) trackRefusal(repo string, err error) {
	if !isRevocable(o.u) || errors.Is(err, context.Canceled) {
		return
	}
	o.refusalsMu.Lock()
	defer o.refusalsMu.Unlock()
	old, _ := o.refusals.Get(repo)
	r := old.withResult(err, time.Now(), o.m.Pause)
	if r.count == 0 || !o.isPrivate(repo) {
		o.refusals.Remove(repo)
		return
	}
	if old.count == 0 {
		o.m.Log.Warn("an upstream refuses the mesh's account a private repository; if that lasts, its copies are refused too",
			"repository", repo, "after", o.m.Withdrawn, "error", err)
	}
	o.refusals.Put(repo, r, refusalTTL)
}

// isRevoked reports whether the upstream has refused repo for longer than the grace period.
func (o *upstreamClient) isRevoked(repo string) bool {
	r, _ := o.refusals.Get(repo)
	return r.exceedsGracePeriod(o.m.Withdrawn)
}

// revokedError returns the error for copies whose grace period has ended.
func (o *upstreamClient) revokedError() error {
	return oci.ErrDenied.Because("%s has not let the account of this mesh read it for %s", o.u.Host, o.m.Withdrawn)
}

// isLoginRefused reports whether the upstream refused the password when it was last shown.
func (o *upstreamClient) isLoginRefused() bool {
	at := o.registry.LoginRefusedAt()
	return !at.IsZero() && time.Since(at) < refusalTTL
}

// AccountState is what this node has seen of the mesh's account at one upstream.
type AccountState struct {
	Host           string
	IsLoginRefused bool // the upstream refuses the password
	// RefusedRepositories counts the private repositories that the upstream refuses the account.
	RefusedRepositories int
	// GraceLeft is the shortest time until the copies of one of them are refused; 0 if some are.
	GraceLeft time.Duration
}

// AccountStates returns the state of each online upstream that has an account.
func (m *Mirror) AccountStates() (states []AccountState) {
	for _, u := range m.upstreams.Current().All() {
		if !u.IsOnline() || !isRevocable(u) {
			continue
		}
		s := AccountState{Host: u.Host, GraceLeft: m.Withdrawn}
		if o := m.clients.current(u); o != nil {
			s.IsLoginRefused = o.isLoginRefused()
			for _, r := range o.refusals.Values() {
				s.RefusedRepositories, s.GraceLeft = s.RefusedRepositories+1, max(0, min(s.GraceLeft, m.Withdrawn-r.duration))
			}
		}
		states = append(states, s)
	}
	return states
}

// AccountProblem describes the upstreams that refuse the mesh's account to this node, or returns "".
func (m *Mirror) AccountProblem() string {
	var problems []string
	for _, s := range m.AccountStates() {
		if s.IsLoginRefused {
			problems = append(problems, "the password for the upstream "+s.Host+" has expired or is wrong, so only public images can be fetched: set a new one with flotilla upstream set")
		}
		if s.RefusedRepositories == 0 {
			continue
		}
		when := "now"
		if s.GraceLeft > 0 {
			when = "in " + s.GraceLeft.Round(time.Minute).String()
		}
		problems = append(problems, fmt.Sprintf("the upstream %s refuses the mesh's account access to %d of its private repositories, which the log names, and clients get 403 for their cached images %s: restore the account's access",
			s.Host, s.RefusedRepositories, when))
	}
	return strings.Join(problems, "; ")
}
