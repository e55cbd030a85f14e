package fleet

import (
	"cmp"
	"context"
	"time"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	maxQueuedEnrolments = 4 * maxSitesPerEntry
	enrolmentTimeout    = 30 * time.Second // of one batch

	// minClaimInterval limits the writes that refused enrolments cause for one site.
	minClaimInterval = time.Minute

	// Enrolments less than burstGap apart are a burst. Each batch waits for further requests, for a share of the
	// burst's age: a single site does not wait, and thousands need few entries, which rarely conflict over their token.
	burstGap          = 2 * time.Second
	burstAgePerLinger = 20
	maxLinger         = 500 * time.Millisecond
)

// enrolment is a request that waits for its batch. response and err are valid once done is closed.
type enrolment struct {
	request  sitelist.EnrolRequest
	response sitelist.EnrolResponse
	err      error
	done     chan struct{}
}

// burst is a series of batches of enrolments. It is immutable.
type burst struct{ began, lastBatch time.Time }

// ageAt returns how long the burst has lasted, or 0 if it has ended.
func (b burst) ageAt(now time.Time) time.Duration {
	if now.Sub(b.lastBatch) >= burstGap {
		return 0
	}
	return now.Sub(b.began)
}

// Enrol implements api.SiteServer. Requests that arrive while an entry is committed share the next one.
func (c *Centre) Enrol(ctx context.Context, request sitelist.EnrolRequest) (sitelist.EnrolResponse, error) {
	e := &enrolment{request: request, done: make(chan struct{})}
	select {
	case c.enrolments <- e:
	default:
		return sitelist.EnrolResponse{}, oci.ErrTooManyRequests.Because("too many sites are enrolling at this node")
	}
	select {
	case <-e.done:
		return e.response, e.err
	case <-c.stopping:
		return sitelist.EnrolResponse{}, errStopping
	case <-ctx.Done():
		return sitelist.EnrolResponse{}, context.Cause(ctx)
	}
}

func (c *Centre) runEnrolments(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case first := <-c.enrolments:
			now := time.Now()
			age := c.burst.Load().ageAt(now)
			c.enrolBatch(ctx, c.collectBatch(ctx, first, min(age/burstAgePerLinger, maxLinger)))
			c.burst.Store(&burst{began: now.Add(-age), lastBatch: time.Now()})
		}
	}
}

// collectBatch returns a batch of first and the requests that are queued or arrive within linger, limited to
// what fits into one log entry.
func (c *Centre) collectBatch(ctx context.Context, first *enrolment, linger time.Duration) []*enrolment {
	if 1+len(c.enrolments) < maxSitesPerEntry {
		backoff.Sleep(ctx, linger) // if ctx has ended, the batch fails with that
	}
	batch := []*enrolment{first}
	for len(batch) < maxSitesPerEntry && len(c.enrolments) > 0 {
		batch = append(batch, <-c.enrolments)
	}
	return batch
}

// enrolBatch decides and commits the enrolments, and then answers them.
func (c *Centre) enrolBatch(ctx context.Context, batch []*enrolment) {
	ctx, cancel := context.WithTimeout(ctx, enrolmentTimeout)
	defer cancel()
	hasSuccess := false
	_, err := c.updateSiteRecords(ctx, "enrolment", func(r *records) ([]metadata.SiteChange, error) {
		plan := enrolmentPlan{records: r, now: c.cfg.Now().UTC(), sites: map[string]*site{}, tokens: map[string]tokenRecord{}}
		hasSuccess = false
		for _, e := range batch {
			var s *site
			s, e.err = plan.enrol(e.request)
			if e.err == nil {
				e.response = sitelist.EnrolResponse{Name: s.name, Allow: s.Allow}
				hasSuccess = true
			}
		}
		return plan.listChanges(), nil
	})
	var centre string
	var keys []string
	var responseErr error
	if err == nil && hasSuccess {
		_ = c.recordOwnNames(ctx) // saves the site a second list; runNames retries
		centre, responseErr = c.centreID()
		if responseErr == nil && c.cfg.SigningKeys != nil {
			keys, responseErr = c.cfg.SigningKeys(ctx)
		}
	}
	for _, e := range batch {
		e.response.Centre = centre
		e.response.SigningKeys = keys
		e.err = cmp.Or(err, e.err, responseErr)
		if e.err != nil {
			e.response = sitelist.EnrolResponse{}
		}
		close(e.done)
	}
}

// enrolmentPlan overlays the records with the decisions of one batch. A staged record has the revision
// of the one that it replaces.
type enrolmentPlan struct {
	records *records
	now     time.Time
	sites   map[string]*site
	tokens  map[string]tokenRecord
}

func (p *enrolmentPlan) findSite(name string) *site {
	return cmp.Or(p.sites[name], p.records.sites[name])
}

// enrol decides one request, and returns the enrolled site.
func (p *enrolmentPlan) enrol(request sitelist.EnrolRequest) (*site, error) {
	tokenHash := sitelist.HashSecret(request.Token)
	name, isForOneSite := p.records.siteByToken[tokenHash]
	if !isForOneSite {
		name = request.Name
	}
	s := p.findSite(name)
	if s != nil && s.TokenHash == tokenHash { // a wiped machine keeps its token, which may have ended since
		p.stageClaim(s, request)
	}
	switch {
	case s != nil && s.TokenHash == tokenHash && s.SecretHash == request.SecretHash:
		return s, nil // a repeated request succeeds even if the token has ended since
	case !isForOneSite:
		return p.enrolWithReusableToken(request, tokenHash)
	case s.isEnrolled():
		return nil, errNameTaken(name)
	case !p.now.Before(s.TokenExpires):
		return nil, oci.ErrDenied.Because("the token expired on %s; get a new one with flotilla edge add %s --replace", s.TokenExpires.Format(time.DateOnly), name)
	}
	return p.stageSite(name, s.siteRecord, s.revision, request), nil
}

func (p *enrolmentPlan) enrolWithReusableToken(request sitelist.EnrolRequest, tokenHash string) (*site, error) {
	token, ok := p.findToken(tokenHash)
	if !ok {
		return nil, oci.ErrDenied.Because("the centre does not know this token: it is mistyped, was removed or replaced, or is for another centre")
	}
	if err := token.checkUsable(p.now); err != nil {
		return nil, err
	}
	name := request.Name
	if err := sitelist.CheckName(name); err != nil {
		return nil, oci.ErrUnsupported.Because("%v", err)
	}
	switch {
	case !oci.MatchTag(token.Names, name):
		return nil, oci.ErrDenied.Because("the token %s is for sites named %s, not for %s; set --edge-name", token.Name, token.Names, name)
	case p.findSite(name) != nil:
		p.stageClaim(p.findSite(name), request)
		return nil, errNameTaken(name)
	case p.records.tombstones[name]:
		return nil, oci.ErrDenied.Because("the site %s was removed; to admit it again, give it a token from flotilla edge add %s --allow PATTERN", name, name)
	case len(p.records.sites)+len(p.records.tombstones)+len(p.sites) >= maxSites:
		return nil, errTooManySites
	}
	token.Used++
	p.tokens[token.Name] = token
	record := siteRecord{SiteProfile: token.SiteProfile, TokenHash: tokenHash, TokenName: token.Name, TokenBy: token.By}
	return p.stageSite(name, record, 0, request), nil
}

// stageClaim notes that a machine other than the enrolled one asks for the name of s.
func (p *enrolmentPlan) stageClaim(s *site, request sitelist.EnrolRequest) {
	if !s.isEnrolled() || request.SecretHash == s.SecretHash || request.SecretHash == s.Claimant || p.now.Sub(s.Claimed) < minClaimInterval {
		return
	}
	record := s.siteRecord
	record.Claimed = p.now
	record.Claimant = request.SecretHash
	p.sites[s.name] = &site{siteRecord: record, name: s.name, revision: s.revision}
}

// isClaimedSince reports whether another machine has asked for the site's name since the enrolled one was last
// heard. The enrolled one may then be gone, with all its images.
func (s *site) isClaimedSince(lastContact time.Time) bool { return s.Claimed.After(lastContact) }

func errNameTaken(name string) error {
	return oci.ErrConflict.Because("the site %s belongs to another machine; to replace that, use a token from flotilla edge add %s --replace", name, name)
}

func (p *enrolmentPlan) findToken(hash string) (tokenRecord, bool) {
	for name, token := range p.records.tokens {
		if token.Hash != hash {
			continue
		}
		if staged, ok := p.tokens[name]; ok {
			return staged, true
		}
		return token, true
	}
	return tokenRecord{}, false
}

func (p *enrolmentPlan) stageSite(name string, record siteRecord, revision uint64, request sitelist.EnrolRequest) *site {
	record.SecretHash, record.MeshID, record.Enrolled = request.SecretHash, request.MeshID, p.now.Truncate(time.Second)
	p.sites[name] = &site{siteRecord: record, name: name, revision: revision}
	return p.sites[name]
}

func (p *enrolmentPlan) listChanges() (changes []metadata.SiteChange) {
	for name, s := range p.sites {
		changes = append(changes, putRecord(sitePrefix+name, s.siteRecord, s.revision))
	}
	for name, token := range p.tokens {
		changes = append(changes, putRecord(tokenPrefix+name, token, token.revision))
	}
	return changes
}
