package prefetch

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// followRule describes the tags that a pin on mirrored names selects at the upstream. Pins that differ only in their
// zone or their copies share a rule, and so share its checks.
type followRule struct{ repo, tag, platform string }

func (r followRule) rowID() string {
	sum := sha256.Sum256([]byte(r.repo + "\x00" + r.tag + "\x00" + r.platform))
	return hex.EncodeToString(sum[:16])
}

// followOutcome is the result of the checks of a rule so far. It is stored as a setting, so that a node
// which is cut off or restarted still knows it. It has no time, so it is written only when it changes.
type followOutcome struct {
	// Fingerprint is that of the tags and images whose manifests the last successful check has fetched.
	Fingerprint string `json:"fingerprint,omitempty"`
	// NeedsSync means that the rule matches more than maxFollowedTags.
	NeedsSync bool `json:"needsSync,omitempty"`
	// Failure says why the last check failed.
	Failure string `json:"failure,omitempty"`
	// Caveat says why the last successful check may not have seen every matching repository or tag.
	Caveat string `json:"caveat,omitempty"`
	// IsIncomplete means that a check since the last successful one has found something missing.
	IsIncomplete bool `json:"incomplete,omitempty"`
	// Contents is the result of fingerprintContents after the last check, if IsIncomplete or NeedsSync
	// is set. It tells whether images were pushed since the upstream went offline.
	Contents string `json:"contents,omitempty"`
}

// outcomeTable has no log: a rule whose outcome cannot be read is simply checked again. It has room
// for the rows of the sites' pins, of the images in lists, and of removed pins, which the leader deletes later.
func outcomeTable() settings.Table[followOutcome] {
	return settings.Table[followOutcome]{Prefix: "followed/", Noun: "results of pins", Max: 4*MaxPins + 6000}
}

// withCheckResult returns o, updated with the result of check and its error err. An upstream outage changes
// only Failure, because the zone can still run the images that it has.
func (o followOutcome) withCheckResult(check *upstreamCheck, err error) followOutcome {
	switch {
	case errors.Is(err, errTooManyTags):
		return followOutcome{NeedsSync: true}
	case err != nil:
		o.Failure, o.IsIncomplete = err.Error(), o.IsIncomplete || isKnownMissing(err)
		return o
	}
	next := followOutcome{Fingerprint: check.current.fingerprint(), Caveat: cmp.Or(check.repos.Caveat, check.strayCaveat)}
	if check.blockedTag != "" {
		next.Caveat = cmp.Or(next.Caveat, "the upstream's image of "+check.blockedTag+" is blocked")
	}
	if check.waitingTag != "" {
		next.Caveat = cmp.Or(next.Caveat, check.waitingTag+" waits for the minimum age of its upstream")
	}
	if check.repos.IsPartial {
		next.Failure = check.repos.Caveat
		next.IsIncomplete = true
	}
	if len(check.current) > 0 && check.matches == 0 && check.blockedTag == "" {
		next.Failure = "the upstream has no image for " + check.pin.Platform
		next.IsIncomplete = true
	}
	return next
}

func (s *Service) storeOutcome(ctx context.Context, rule followRule, outcome followOutcome) error {
	_, err := settings.Update(ctx, s.cfg.Settings, "", func(plan *settings.Plan) error {
		return outcomeTable().Put(plan, rule.rowID(), outcome)
	})
	return err
}

// deleteUnusedOutcomes deletes the outcomes of removed pins.
func (s *Service) deleteUnusedOutcomes(ctx context.Context, set *pinSet) error {
	unused := maps.Clone(set.outcomes)
	for rule := range set.followed {
		delete(unused, rule.rowID())
	}
	if len(unused) == 0 {
		return nil
	}
	_, err := settings.Update(ctx, s.cfg.Settings, "", func(plan *settings.Plan) (err error) {
		for id := range unused {
			err = cmp.Or(err, outcomeTable().Delete(plan, id))
		}
		return err
	})
	return err
}

// repoTag is a tag of a repository, or a pinned digest.
type repoTag struct{ repo, name string }

func (t repoTag) compare(other repoTag) int {
	return cmp.Or(cmp.Compare(t.repo, other.repo), cmp.Compare(t.name, other.name))
}

// taggedImages maps tags to the manifests that they name.
type taggedImages map[repoTag]digest.Digest

// fingerprint returns a hash that is equal for equal maps.
func (t taggedImages) fingerprint() string {
	hash := sha256.New()
	for _, tag := range slices.SortedFunc(maps.Keys(t), repoTag.compare) {
		fmt.Fprintf(hash, "%s:%s@%s\n", tag.repo, tag.name, t[tag])
	}
	return hex.EncodeToString(hash.Sum(nil)[:16])
}

func (t taggedImages) images() map[digest.Digest]bool {
	images := map[digest.Digest]bool{}
	for _, d := range t {
		images[d] = true
	}
	return images
}

// storedTags returns the tags in this replica that a pin follows, or nil if it follows no upstream.
func (s *Service) storedTags(ctx context.Context, p pin) (taggedImages, error) {
	stored, err := s.storedTagsOfPins(ctx, []pin{p})
	return stored[p.followRule()], err
}

// storedTagsOfPins returns, by follow rule, the tags that the mesh stores for the pins that follow an online
// upstream. It reads the metadata in one pass.
func (s *Service) storedTagsOfPins(ctx context.Context, pins []pin) (map[followRule]taggedImages, error) {
	stored := map[followRule]taggedImages{}
	var following []pin
	var isFromUpstream []func(repo string) bool // parallel to following
	for _, p := range pins {
		if isOnline := s.cfg.Mirror.OnlineRepos(p.resolvedRepo); p.namesUpstream && isOnline != nil && stored[p.followRule()] == nil {
			stored[p.followRule()] = taggedImages{}
			following = append(following, p)
			isFromUpstream = append(isFromUpstream, isOnline)
		}
	}
	if len(following) == 0 {
		return nil, nil
	}
	pinsOf := func(repo string) []int {
		return slices.DeleteFunc(pinsOfRepo(following, repo), func(i int) bool { return !isFromUpstream[i](repo) })
	}
	lastRepo := ""
	candidates := []int(nil)
	err := s.cfg.Catalog.ImagesIn(ctx, newScope(following), func(repo string) bool { return len(pinsOf(repo)) > 0 }, func(repo string, d digest.Digest, tags []string) bool {
		if repo != lastRepo {
			lastRepo, candidates = repo, pinsOf(repo)
		}
		for _, i := range candidates {
			for _, tag := range withDigest(tags, d) {
				if following[i].followsTag(tag) {
					stored[following[i].followRule()][repoTag{repo, tag}] = d
				}
			}
		}
		return ctx.Err() == nil
	})
	return stored, cmp.Or(err, ctx.Err())
}

// followStatus is the part of a pin's status that depends on its upstream. At most one field is set.
type followStatus struct {
	why     string // why the pin is incomplete
	warning string // why it may lack images that the upstream got since the last check
}

// assessOutcome compares the outcome of a pin's checks with the tags that the mesh has now.
func (s *Service) assessOutcome(p pin, o followOutcome, stored taggedImages) followStatus {
	switch {
	case o.NeedsSync:
		return s.syncBackedPinStatus(p)
	case o == followOutcome{}:
		return followStatus{why: "the upstream has not been checked yet for the images and their signatures"}
	case o.IsIncomplete || o.Fingerprint != stored.fingerprint():
		return followStatus{why: cmp.Or(o.Failure, "the tags have changed, and the upstream has not been checked yet for their platforms and signatures")}
	}
	return followStatus{warning: cmp.Or(o.Failure, o.Caveat)}
}

// fingerprintContents returns a hash of the tags and manifests in this replica that a pin covers,
// including those of platforms and signatures.
func (s *Service) fingerprintContents(ctx context.Context, p pin) (string, error) {
	pins := []pin{p}
	contents := taggedImages{}
	required, err := s.requiredImages(ctx, pins)
	if err != nil {
		return "", err
	}
	for _, image := range required {
		contents[repoTag{image.repo, image.digest.String()}] = image.digest
	}
	err = s.cfg.Catalog.ImagesIn(ctx, newScope(pins), func(repo string) bool { return len(pinsOfRepo(pins, repo)) > 0 }, func(repo string, d digest.Digest, tags []string) bool {
		for _, tag := range tags {
			if p.coversTag(tag) && contents[repoTag{repo, d.String()}] != "" {
				contents[repoTag{repo, tag}] = d
			}
		}
		return ctx.Err() == nil
	})
	return contents.fingerprint(), cmp.Or(err, ctx.Err())
}

// offlinePinStatus returns the status of a pin whose upstream is set offline. Anything that the last check
// found missing counts as missing until the pin's contents change. After that a warning remains, because no
// check can confirm that a push has supplied everything.
func (s *Service) offlinePinStatus(ctx context.Context, p pin, o followOutcome) (followStatus, error) {
	var why string
	switch {
	case o.NeedsSync:
		why = s.syncBackedPinStatus(p).why
	case o.IsIncomplete:
		why = o.Failure
	}
	if why == "" {
		return followStatus{}, nil
	}
	contents, err := s.fingerprintContents(ctx, p)
	if contents != o.Contents {
		return followStatus{warning: "the images have changed since the upstream, which is offline, was last asked; the pin was incomplete then: " + why}, err
	}
	return followStatus{why: why + "; the upstream is offline now: push what is missing, or set it online"}, err
}

// syncBackedPinStatus returns the status of a pin that matches too many tags to follow, and therefore relies
// on a sync to copy them from the upstream.
func (s *Service) syncBackedPinStatus(p pin) followStatus {
	last, found := s.cfg.Mirror.CoveringSync(p.resolvedRepo, p.Tag, p.platforms)
	hasFailedTag := slices.ContainsFunc(last.Failures, func(f admin.SyncFailure) bool { return f.Tag != "" })
	switch {
	case !found:
		return followStatus{why: fmt.Sprintf("more than %d tags or repositories match at the upstream: pin fewer, or copy them with: %s", maxFollowedTags, p.syncCommand())}
	case last.State == admin.SyncCurrent:
		return followStatus{}
	case last.State == "" || last.Succeeded.IsZero() || hasFailedTag:
		return followStatus{why: fmt.Sprintf("the sync %s has not copied all images yet; see flotilla sync status", last.Repo)}
	}
	return followStatus{warning: fmt.Sprintf("the sync %s is behind; see flotilla sync status", last.Repo)}
}

// syncCommand returns the command that adds a sync for the pin's images. Valid patterns contain no quotes.
func (p pin) syncCommand() string {
	words := []string{"flotilla sync add '" + p.resolvedRepo + "'"}
	if p.Tag != "" {
		words = append(words, "--tag '"+p.Tag+"'")
	}
	for _, platform := range p.platforms {
		words = append(words, "--platform "+oci.PlatformName(&platform))
	}
	return strings.Join(words, " ")
}
