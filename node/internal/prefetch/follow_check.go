package prefetch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// These limits bound the requests of one check. An image that is new to the mesh costs more, once.
const (
	// maxFollowedTags limits the tags, and the repositories, of one pin. More need a sync.
	maxFollowedTags = 200
	// recheckBudget is the number of lookups that search for new attachments of known images. The
	// next check continues with the images that it did not reach.
	recheckBudget = 100
	// maxFailedLookups is the number of unanswered or refused lookups after which a check gives up.
	maxFailedLookups = 3
)

var errTooManyTags = errors.New("the pin matches too many tags")

// upstreamCheck is one comparison of a pin with its upstream. It stores the manifests that the mesh
// lacks, whose arrival makes the keepers fetch the blobs.
type upstreamCheck struct {
	cfg    *Config
	pin    pin
	stored taggedImages // the pin's tags in the mesh when the check began
	// checked has the images whose manifests and attachments an earlier check has fetched.
	checked map[digest.Digest]bool
	cursor  int // position in the sorted tags at which the check begins; advanced for the next one

	fetchers map[string]*manifestFetcher // by repository
	budget   int                         // what is left of recheckBudget

	current     taggedImages           // result: the image that each tag must have
	verified    map[digest.Digest]bool // result: the images that were fetched without a failure
	listedTags  int                    // result: total length of the upstream's tag lists
	matches     int                    // result: tags with an image for the pin's platforms
	repos       mirror.RepositoryList  // result: the upstream's repositories, if the pin has a pattern of them
	blockedTag  string                 // result: the first tag whose image at the upstream is blocked
	waitingTag  string                 // result: the first new tag that waits for the minimum age
	strayCaveat string                 // result: why fetchStrayTags has left tags out
}

// run checks the pin's tags against the upstream, and fetches their manifests. A failure of one tag does not
// stop the others. If several fail, it prefers to return the first failure that makes the pin incomplete.
func (c *upstreamCheck) run(ctx context.Context) error {
	remembered := &rememberingMirror{Mirror: c.cfg.Mirror}
	cfg := *c.cfg
	cfg.Mirror = remembered
	c.cfg = &cfg

	c.fetchers = map[string]*manifestFetcher{}
	c.budget = recheckBudget
	c.current = taggedImages{}
	c.verified = map[digest.Digest]bool{}
	listed, err := c.listTags(ctx)
	if err != nil {
		return err
	}
	all := maps.Clone(listed)
	for tag := range c.stored { // a tag that the upstream has deleted stays pinned
		all[tag] = listed[tag]
	}
	tags := slices.SortedFunc(maps.Keys(all), repoTag.compare)
	var incomplete, unknown error
	start, failures := c.cursor, 0
	first := start % max(len(tags), 1)
	tags = slices.Concat(tags[first:], tags[:first])
	// One tag goes alone at first and after each failure, so that a failing upstream gets few requests.
	batchSize, batchEnd := 1, 0
	for i := 0; i < len(tags) && failures < maxFailedLookups; i++ {
		if i == batchEnd {
			batchEnd = min(i+batchSize, len(tags))
			batchSize = maxTagsAhead
			remembered.forgetImages()
			c.lookUpAhead(ctx, tags[i:batchEnd], listed)
		}

		tag := tags[i]
		err := c.fetchTagManifests(ctx, tag, listed[tag])
		if c.budget >= 0 || i == 0 {
			c.cursor = start + i + 1
		}
		if err == nil {
			continue
		}
		if errors.Is(err, oci.ErrUnavailable) || errors.Is(err, oci.ErrDenied) {
			failures++
			batchSize = 1
		}
		if failure := prefixError(err, "%s:%s", tag.repo, tag.name); isKnownMissing(failure) {
			incomplete = cmp.Or(incomplete, failure)
		} else {
			unknown = cmp.Or(unknown, failure)
		}
	}
	if incomplete == nil && unknown == nil { // otherwise the signatures of a missing image would look stray
		unknown = c.fetchStrayTags(ctx)
		if isKnownMissing(unknown) {
			incomplete = unknown
		}
	}
	for _, repo := range slices.Sorted(maps.Keys(c.fetchers)) {
		c.listedTags += len(c.fetchers[repo].tags)
		if err := c.fetchers[repo].checkNoTagMoving(); err != nil {
			incomplete = cmp.Or(incomplete, prefixError(err, "%s", repo))
		}
	}
	isUnstored := func(tag repoTag) bool { return c.stored[tag] == "" && c.current[tag] == "" }
	if failures == maxFailedLookups && slices.ContainsFunc(tags, isUnstored) {
		incomplete = cmp.Or[error](incomplete, missingError{unknown})
	}
	return cmp.Or(incomplete, unknown)
}

// prefixError returns an error with the formatted prefix and a summary of err. The result is a missingError
// if err is a missingError, or if the upstream denies access: unlike an outage, a denial lasts until an
// operator acts.
func prefixError(err error, format string, args ...any) error {
	annotated := fmt.Errorf("%s: %s", fmt.Sprintf(format, args...), mirror.SummarizeError(err))
	if isKnownMissing(err) || errors.Is(err, oci.ErrDenied) {
		return missingError{annotated}
	}
	return annotated
}

func (c *upstreamCheck) fetcherFor(repo string) *manifestFetcher {
	if c.fetchers[repo] == nil {
		c.fetchers[repo] = newManifestFetcher(c.cfg, repo)
	}
	return c.fetchers[repo]
}

// listTags returns the pin's tags at the upstream. For a tag without a wildcard, it does not request the
// upstream's tag list.
func (c *upstreamCheck) listTags(ctx context.Context) (listed map[repoTag]bool, err error) {
	repos := []string{c.pin.resolvedRepo}
	if strings.Contains(c.pin.resolvedRepo, "*") {
		if c.repos, err = c.cfg.Mirror.UpstreamRepositories(ctx, c.pin.resolvedRepo); err != nil {
			return nil, prefixError(err, "cannot list the repositories of the upstream")
		}
		repos = c.repos.Names
	}
	if len(repos) > maxFollowedTags {
		return nil, errTooManyTags
	}
	listed = map[repoTag]bool{}
	for i, repo := range repos {
		tags := []string{c.pin.Tag}
		if !c.pin.isExact() {
			if i%maxListsAhead == 1 { // the first list goes alone, as the first tag does
				c.listTagsAhead(ctx, repos[i:min(i+maxListsAhead, len(repos))])
			}
			if tags, err = c.fetcherFor(repo).listTags(ctx); err != nil && !oci.IsManifestUnknown(err) {
				return nil, prefixError(err, "cannot list the tags of %s at the upstream", repo)
			}
		}
		for _, tag := range tags {
			if c.pin.followsTag(tag) {
				listed[repoTag{repo, tag}] = true
			}
			if len(listed) > maxFollowedTags {
				c.listedTags = len(tags)
				return nil, errTooManyTags
			}
		}
	}
	return listed, nil
}

// fetchTagManifests fetches the manifests of the image that tag names at the upstream, or of the image that
// it names in the mesh if the upstream lacks the tag.
func (c *upstreamCheck) fetchTagManifests(ctx context.Context, tag repoTag, isListed bool) error {
	f := c.fetcherFor(tag.repo)
	d := c.stored[tag]
	if isListed {
		switch resolved, err := f.resolveAndStore(ctx, tag.reference()); {
		case err == nil:
			d = resolved
		case mirror.IsWaiting(err):
			name := tag.repo + ":" + tag.name
			c.waitingTag = min(cmp.Or(c.waitingTag, name), name)
		case oci.IsManifestUnknown(err):
		case oci.IsBlocked(err):
			c.noteBlocked(tag)
		case d == "":
			return missingError{err}
		default:
			return err
		}
	}
	if d == "" {
		return nil
	}
	c.current[tag] = d
	budget := &c.budget
	if !c.checked[d] && !c.verified[d] {
		budget = nil
	}
	movingBefore := len(f.moving)
	err := f.fetchImage(ctx, d, c.pin.platforms, budget)
	isFetched := err == nil || errors.Is(err, errOtherPlatforms) || errors.Is(err, errSparseIndex)
	if isFetched && len(f.moving) == movingBefore {
		c.verified[d] = true
	} else if isFetched || isKnownMissing(err) {
		delete(c.checked, d) // the next check must reach this image, whatever its budget
	}
	switch {
	case err == nil:
		c.matches++
	case errors.Is(err, errOtherPlatforms):
	case oci.IsBlocked(err):
		c.noteBlocked(tag)
		delete(c.checked, d)
	case budget == nil:
		return missingError{err}
	default:
		return err
	}
	return nil
}

// noteBlocked records a tag that the check passes over. Like one that the upstream lacks, it holds up no other.
func (c *upstreamCheck) noteBlocked(tag repoTag) {
	name := tag.repo + ":" + tag.name
	c.blockedTag = min(cmp.Or(c.blockedTag, name), name)
}
