package mirror

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/waiting"
)

// maxConfirmDelay is the longest pause between two checks of a tag that is of age, and has not moved yet.
const maxConfirmDelay = time.Hour

// confirmAttempt is the last check of such a tag.
type confirmAttempt struct {
	at    time.Time
	delay time.Duration
}

// EndWaits has the upstreams confirm the images that have come of age, which moves their tags, and deletes the records
// that are no longer needed. The leader calls it periodically.
func (m *Mirror) EndWaits(ctx context.Context) {
	all, listErr := m.waiting.List()
	set, err := m.upstreams.Load()
	if listErr != nil || err != nil {
		return // the next call tries again
	}

	var ended []waiting.Sighting
	for _, s := range all {
		u, _, _ := set.Locate(s.Repo) // nil if the repository is no longer mirrored
		if u != nil && u.IsOnline() && !m.isSightingObsolete(u, s) && m.isAdmissible(ctx, u, s) {
			m.confirmIfDue(ctx, s)
		}
		if m.isSightingObsolete(u, s) {
			ended = append(ended, s)
		}
	}

	if len(ended) == 0 {
		return
	}
	if err := m.waiting.Drop(ctx, ended...); err != nil && ctx.Err() == nil {
		m.Log.Debug("the records of ended waits are not deleted yet; retrying", "error", err)
	}
}

// isSightingObsolete reports whether the tag of s has its new image, or will not get it from u, which may be nil.
func (m *Mirror) isSightingObsolete(u *upstreamConfig, s waiting.Sighting) bool {
	current, err := m.Catalog.TagHere(s.Repo, s.Name)
	switch {
	case err != nil:
		return false
	case u == nil || u.TakenOver || current.Digest == s.Digest:
		return true
	case u.Removed: // cached images are still served
		return current.Digest != "" || m.findServed(s) == ""
	}
	return current.Digest != "" && m.Immutable(s.Repo, s.Name)
}

// confirmIfDue checks the tag of s at its upstream, with a back-off while that does not end the wait.
func (m *Mirror) confirmIfDue(ctx context.Context, s waiting.Sighting) {
	key := pendingMove{reference{s.Repo, s.Name}, s.Digest}
	last, _ := m.confirmAttempts.Get(key)
	if time.Since(last.at) < last.delay {
		return
	}

	delay := backoff.Exponential{First: 2 * m.Pause, Max: maxConfirmDelay}.Next(last.delay)
	m.confirmAttempts.Put(key, confirmAttempt{time.Now(), delay}, 2*delay)
	if _, err := m.confirmTag(ctx, key.tag); err != nil && ctx.Err() == nil {
		m.Log.Debug("the upstream has not confirmed a waiting image", "repository", s.Repo, "tag", s.Name, "error", err)
	}
}

// confirmTag checks a tag at its upstream now, and returns the image that pulls then get.
func (m *Mirror) confirmTag(ctx context.Context, tag reference) (digest.Digest, error) {
	f, err := m.lookupForPin(ctx, lookupRequest{Repo: tag.repo, Reference: tag.name, IsRecheck: true})
	return f.Digest, err
}

// AdmitImage implements api.UpstreamSwitch.
func (m *Mirror) AdmitImage(ctx context.Context, actor, name string, d digest.Digest) (admin.ImageAdmission, error) {
	done := admin.ImageAdmission{Digest: d, Tags: []string{}}
	done.Repository, _ = m.Resolve("", name)
	repo := done.Repository

	var tags []string
	result, err := settings.Update(ctx, m.settings, actor, func(p *settings.Plan) (err error) {
		if tags, err = m.waiting.Admit(p, repo, d); err != nil {
			return err
		}
		return m.checkAdmission(repo, d, tags)
	})
	if err != nil {
		return done, err
	}
	done.Everywhere = result.Everywhere

	for _, tag := range tags {
		served, err := m.confirmTag(ctx, reference{repo, tag})
		switch {
		case err == nil && served == d:
			done.Tags = append(done.Tags, tag)
		case err == nil || oci.IsManifestUnknown(err):
			done.Warnings = append(done.Warnings, "the upstream no longer has this image under the tag "+tag+", which therefore does not get it")
		default:
			done.Warnings = append(done.Warnings, "the tag "+tag+" gets the image once the upstream has confirmed it: "+SummarizeError(err))
		}
	}
	return done, nil
}

// checkAdmission returns an error unless the tags, which wait for the image d, can get it.
func (m *Mirror) checkAdmission(repo string, d digest.Digest, tags []string) error {
	if len(tags) == 0 {
		return oci.ErrNotFound.Because("no tag of %.200s waits for the image %s: flotilla upstream list shows what waits", repo, d)
	}
	if u, _, err := m.upstreamFor(repo); err != nil {
		return err
	} else if !u.IsOnline() {
		return oci.ErrConflict.Because("%s is not contacted now, so it cannot confirm the image", u.Host)
	}

	for _, tag := range tags {
		if why := m.explainStop(waiting.Sighting{Tag: waiting.Tag{Repo: repo, Name: tag}, Digest: d}); why != "" {
			return oci.ErrConflict.Because("%s:%s cannot get this image, because %s", repo, tag, why)
		}
	}
	return nil
}

// ListWaiting returns the tags that wait, by the host of their upstream, and sorted by name. It reads only local state.
func (m *Mirror) ListWaiting() (map[string][]admin.WaitingTag, error) {
	all, err := m.waiting.List()
	set := m.upstreams.Current()
	byHost := map[string][]admin.WaitingTag{}
	for _, s := range all {
		u, _, _ := set.Locate(s.Repo)
		if m.isSightingObsolete(u, s) || u == nil || u.Removed {
			continue
		}

		one := admin.WaitingTag{
			Repository: s.Repo, Tag: s.Name, Digest: s.Digest, Served: m.findServed(s),
			Since: s.Since, Seen: s.Seen, Admitted: s.IsAdmitted, Stopped: m.explainStop(s),
		}
		if one.Stopped == "" {
			one.Until = s.Seen.Add(u.MinAge)
		}
		byHost[u.Spec().Host] = append(byHost[u.Spec().Host], one)
	}

	for _, tags := range byHost {
		slices.SortFunc(tags, func(a, b admin.WaitingTag) int {
			return strings.Compare(a.Repository+":"+a.Tag, b.Repository+":"+b.Tag)
		})
	}
	return byHost, err
}

// waitingWarnings returns the lines of the status about minimum ages. They name no repository.
func (m *Mirror) waitingWarnings() (lines []string) {
	all, _ := m.waiting.List() // the status has its own warning for metadata that cannot be read
	if len(all) >= waiting.MaxBulkSightings {
		lines = append(lines, fmt.Sprintf("%d tags wait for their minimum age, so further new tags of syncs and pins begin their wait later; "+
			"at %d, moved tags do too, and first pulls are refused: let the syncs select fewer tags", len(all), waiting.MaxSightings))
	}

	set := m.upstreams.Current()
	frozen := 0
	for _, s := range all {
		if u := set.Lookup(s.Repo); u != nil && u.IsOnline() && u.MinAge > 0 && !s.IsAdmitted && s.Seen.Sub(s.Since) >= u.MinAge {
			frozen++
		}
	}
	if frozen > 0 {
		lines = append(lines, fmt.Sprintf("tags that move more often than their minimum age allows get no new image (%d now): "+
			"flotilla upstream list shows them, and flotilla upstream admit lets an image pass", frozen))
	}
	return lines
}

// checkNoTagWaits refuses the take-over of u while the mesh lacks images that u names.
func (m *Mirror) checkNoTagWaits(u *upstreamConfig) error {
	byHost, err := m.ListWaiting()
	if tags := byHost[u.Spec().Host]; len(tags) > 0 {
		return oci.ErrConflict.Because("tags of %s wait for their minimum age, such as %s:%s: wait, or set --min-age 0 and run the syncs, "+
			"or add --force to go without them", u.Host, tags[0].Repository, tags[0].Tag)
	}
	return err
}

// IsTagWaiting reports whether a tag waits for the minimum age, and for nothing else. It reads only local state.
func (m *Mirror) IsTagWaiting(repo, tag string) bool {
	u := m.upstreams.Current().Lookup(repo)
	if u == nil || !u.IsOnline() || u.MinAge == 0 {
		return false
	}

	s, err := m.waiting.Find(waiting.Tag{Repo: repo, Name: tag})
	return err == nil && s.Digest != "" && m.explainStop(s) == ""
}
