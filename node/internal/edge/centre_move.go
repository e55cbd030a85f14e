package edge

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/backoff"
)

// A site keeps its address until the centre has answered at the offered one. It keeps trying, above all while it is
// cut off, so an offer may precede the change at the centre. It never returns to an earlier address by itself,
// because that host or authority may have passed to somebody else.

// maxMoveRetryDelay keeps a wrong offer cheap for a site that still reaches its centre.
const maxMoveRetryDelay = time.Hour

// identityState is the outcome of the last attempt to use an offered identity.
type identityState struct {
	hash    string // of the offer
	problem string // "" if the site uses all of it
}

// route is the address that a node uses, with the flags from which it results.
type route struct {
	address
	flags address
}

// loadCentre is loadCentreRecord with a cache. The record must not be modified.
func (s *Site) loadCentre() (centreRecord, error) {
	return s.record.Get(s.cfg.Settings.Version, func() (centreRecord, error) { return loadCentreRecord(s.cfg.Settings) })
}

// findRoute returns the route that this node must use now. While the file of --edge-ca cannot be read, as during its
// replacement, the authorities of last stay.
func (s *Site) findRoute(last route) (route, error) {
	flags := last.flags
	if s.cfg.ReloadCA != nil {
		if ca, err := s.cfg.ReloadCA(); err == nil {
			flags.CA = string(ca)
		}
	}
	record, err := s.loadCentre()
	if err != nil {
		return last, err
	}
	return route{record.adoptedDespite(s.cfg.NodeID, flags).or(flags), flags}, nil
}

// unknownDirectives is a hash that makes every centre send its directives.
const unknownDirectives = "0000000000000000"

// nameDirectives returns the hash with which to poll. Directives that came in a bundle are requested again, because
// only the centre's own answer may change keys.
func (p *poller) nameDirectives(have sitelist.List) string {
	if record, err := p.loadCentre(); err != nil || cmp.Or(record.Directives, sitelist.NoDirectives) != have.Directed().Hash {
		return unknownDirectives
	}
	return have.Directed().Hash
}

// recordAnswer stores the host that has answered a poll, and the identity in the directives, which may be nil.
func (p *poller) recordAnswer(ctx context.Context, received *sitelist.Directives) error {
	if received == nil && !p.isBroken {
		return nil
	}
	return updateCentreRecord(ctx, p.cfg.Settings, func(r *centreRecord) {
		r.recordHost(p.route.URL)
		if received != nil {
			r.Offered = received.Identity
			r.Directives = received.Hash
		}
	})
}

// runMoves makes the site use each offered identity, and retries until it does.
func (f *follower) runMoves(ctx context.Context) {
	var last identityState
	var probes probeSchedule
	var wasCutOff bool
	for delay := time.Duration(0); sleep(ctx, delay, nil); delay = f.cfg.Second {
		record, err := f.loadCentre()
		f.mu.Lock()
		as := f.as
		isCutOff := f.pollErr != nil
		f.mu.Unlock()
		// An address from a bundle counts only while the centre cannot be asked.
		if err != nil || as.name == "" || (record.Directives == "" && !isCutOff) {
			continue
		}
		next := identityState{hash: record.Offered.Hash()}
		if next.hash != last.hash || isCutOff != wasCutOff {
			probes = probeSchedule{}
			wasCutOff = isCutOff
		}
		if next == last || time.Now().Before(probes.due) {
			continue
		}
		keysErr := f.adoptKeys(ctx, record.Offered)
		hasMoved, err := f.adoptAddress(ctx, as, address{record.Offered.URL, record.Offered.CA})
		if hasMoved || ctx.Err() != nil { // Run starts another follower, which confirms the offer over the new route
			backoff.Wake(f.wakeElection)
			continue
		}
		if err := cmp.Or(err, keysErr); err != nil {
			limit := maxMoveRetryDelay
			if isCutOff {
				limit = maxRetryDelay
			}
			next.problem, probes.due = sitelist.Report{Message: err.Error()}.Trim().Message, time.Now().Add(f.scale(probes.retries.next(limit)))
		}
		f.mu.Lock()
		f.identity = next
		last = next
		f.mu.Unlock()
		backoff.Wake(f.wakeReport)
	}
}

func (f *follower) adoptKeys(ctx context.Context, offered sitelist.Identity) error {
	if f.cfg.OnKeys == nil || len(offered.BundleKeys) == 0 {
		return nil
	}
	return f.cfg.OnKeys(ctx, offered)
}

// adoptAddress stores the offered address if the centre answers there, and reports whether it differs from f's.
func (f *follower) adoptAddress(ctx context.Context, as credentials, offered address) (hasMoved bool, err error) {
	next := offered.or(f.route.address)
	hasMoved = next != f.route.address
	if hasMoved {
		if err := f.checkSameCentre(ctx, as, next); err != nil {
			return false, fmt.Errorf("the new URL or CA is not used: %w", err)
		}
	}
	err = updateCentreRecord(ctx, f.cfg.Settings, func(r *centreRecord) {
		if offered == (address{r.Offered.URL, r.Offered.CA}) { // the offer may have been withdrawn meanwhile
			r.Adopted = offered.or(r.Adopted)
		}
	})
	return hasMoved && err == nil, err
}

// checkSameCentre returns nil if the site's centre serves lists and images at next. The credentials go there only
// after the server has named the centre's mesh, so that a mistyped host does not get them.
func (f *follower) checkSameCentre(ctx context.Context, as credentials, next address) error {
	if next.isDowngradeOf(f.route.address) {
		return errors.New("a site does not move from https to http")
	}
	centre := newCentreClient(f.cfg.Network, next.URL, []byte(next.CA), &centreClock{local: f.cfg.Now})
	defer func() {
		centre.connections.close()
		f.centre.connections.bytes.Add(centre.connections.bytes.Load())
	}()
	list := f.storedScope().List
	switch meshID, err := centre.identify(ctx); {
	case errors.Is(err, errUnknownAuthority):
		return fmt.Errorf("the certificate of %s is from another CA", next.URL)
	case err != nil:
		return err
	case !strings.HasPrefix(list.Centre, meshID+"/"):
		return fmt.Errorf("%s is not this site's centre", next.URL)
	}
	if _, err := centre.poll(ctx, as, list.Hash, list.Directed().Hash, list.HashLinkRules(), 0); err != nil {
		return err
	}
	decode := func(r io.Reader) error {
		return json.NewDecoder(io.LimitReader(r, maxResponseBytes)).Decode(&struct{}{})
	}
	if err := centre.call(ctx, http.MethodGet, "/v2/", as, nil, 0, decode); err != nil {
		return fmt.Errorf("%s/v2/: %w", next.URL, err)
	}
	return nil
}
