package findings

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/scanresult"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
)

const (
	loadTimeout    = 2 * time.Minute
	loadRetryDelay = 30 * time.Second
)

// result is a scan result with what is derived from it. It is immutable. One with a problem has no images.
type result struct {
	scanresult.Result
	manifest  api.ImageID // zero unless the robot has set the tag
	info      admin.ScanInfo
	attempts  attemptCounts
	grades    []grade // for each finding
	summaries map[digest.Digest]admin.FindingSummary
	platforms map[digest.Digest][]digest.Digest // the scanned manifests of each index
}

// findTrustedManifest returns the manifest of the current result, or why there is none.
func (s *Service) findTrustedManifest() (_ api.ImageID, problem string) {
	setting := s.Scanning()
	switch tag, err := s.cfg.Catalog.TagHere(setting.Repository, scanresult.Tag); {
	case err != nil:
		return api.ImageID{}, "the tag of the scan result cannot be read"
	case tag.Digest == "":
		return api.ImageID{}, "there is no scan result; run flotilla scan"
	case tag.By != auth.ActorName(setting.Robot) && s.cfg.Access.HasAccounts():
		return api.ImageID{}, "the scan result is ignored, because another account has set its tag; run flotilla scan as the robot for scanning"
	default:
		return api.ImageID{Repository: setting.Repository, Digest: tag.Digest}, ""
	}
}

func isCurrent(e cached.Entry[*result], wanted api.ImageID) bool {
	return e.Value != nil && e.Value.manifest == wanted && (e.Value.info.Problem == "" || time.Now().Before(e.Expiry))
}

// awaitResult returns the current result. It fails only if ctx ends, which does not stop the load.
func (s *Service) awaitResult(ctx context.Context) (*result, error) {
	for {
		last, changed := s.result.Peek()
		wanted, problem := s.findTrustedManifest()
		if problem != "" {
			return &result{info: admin.ScanInfo{Problem: problem}}, nil
		}
		if isCurrent(last, wanted) {
			return last.Value, nil
		}
		backoff.Wake(s.resultWanted)
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, oci.ErrUnavailable.Because("the scan result is still being loaded: try again").Wrap(context.Cause(ctx))
		}
	}
}

// Run loads results on demand, until ctx ends.
func (s *Service) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.resultWanted:
		}
		entry, _ := s.result.Peek()
		if wanted, problem := s.findTrustedManifest(); problem == "" && !isCurrent(entry, wanted) {
			entry.Value = s.loadResult(ctx, wanted)
			s.inventory.Store(cached.Entry[*inventory]{}) // it would keep the previous result in memory
			entry.Expiry = time.Now().Add(loadRetryDelay)
		}
		s.result.Store(entry) // wakes the callers also if the tag has gone meanwhile
	}
}

func (s *Service) loadResult(ctx context.Context, manifest api.ImageID) *result {
	r := &result{manifest: manifest, summaries: map[digest.Digest]admin.FindingSummary{}, platforms: map[digest.Digest][]digest.Digest{}}
	decoded, err := s.decodeResult(ctx, manifest)
	if err != nil {
		// Every account sees the problem, and an error may quote the result.
		cause, _, _ := strings.Cut(err.Error(), `"`)
		r.info.Problem = "the scan result cannot be read: " + admin.Truncate(strings.TrimRight(cause, ": "), 200)
		return r
	}
	r.Result = *decoded
	r.grades = gradeFindings(r.Findings)
	r.info.Finished = r.UpdatedAt
	var lastScan time.Time
	for d, image := range r.Images {
		summary := admin.FindingSummary{State: admin.ScanState(image.State()), Scanned: image.ScannedAt, Database: image.DatabaseAt}
		if summary.State == admin.ScanEmpty {
			summary.Gap = admin.ScanGap(image.Gap)
		}
		summary.Counts, summary.Fixable = r.countFindings(image.Findings)
		r.summaries[d] = summary
		for _, index := range image.Indexes {
			r.platforms[index] = append(r.platforms[index], d)
		}
		if cmp.Or(image.ScannedAt.Compare(lastScan), image.DatabaseAt.Compare(r.info.Database)) > 0 {
			lastScan = image.ScannedAt
			r.info.Database = image.DatabaseAt
			r.info.Scanner = image.Scanner
		}
	}
	r.attempts = r.countRecentAttempts()
	return r
}

func (s *Service) decodeResult(ctx context.Context, manifest api.ImageID) (*scanresult.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, loadTimeout)
	defer cancel()
	stored, err := s.cfg.Catalog.ManifestHere(manifest.Repository, manifest.Digest)
	if err != nil {
		return nil, err
	}
	layer, err := findResultLayer(stored)
	if err != nil {
		return nil, err
	}
	if layer.Size > scanresult.MaxSize {
		return nil, fmt.Errorf("it is larger than %d MiB", scanresult.MaxSize>>20)
	}
	content, _, err := s.cfg.OpenBlob(ctx, layer.Digest)
	if err != nil {
		return nil, err
	}
	defer content.Close()
	return scanresult.Decode(content)
}

func findResultLayer(stored metadata.Manifest) (v1.Descriptor, error) {
	var m v1.Manifest
	if json.Unmarshal(stored.Body, &m) != nil || len(m.Layers) != 1 || m.Layers[0].MediaType != scanresult.MediaType {
		return v1.Descriptor{}, errors.New("its tag names another kind of artifact")
	}
	return m.Layers[0], nil
}

// describeScan returns the info of r as of now.
func (s *Service) describeScan(r *result) admin.ScanInfo {
	limit := s.cfg.Now().Add(-s.Scanning().WarnAfter)
	isOld := func(t time.Time) bool { return !t.IsZero() && t.Before(limit) }
	info := r.info
	info.Old = isOld(info.Finished) || isOld(info.Database)
	return info
}

// groupManifests returns the scanned manifests and their indexes, by repository.
func (r *result) groupManifests() map[string][]digest.Digest {
	byRepo := map[string][]digest.Digest{}
	for d, image := range r.Images {
		for _, repo := range image.Repositories {
			byRepo[repo] = append(byRepo[repo], d)
			if len(image.Repositories) == 1 { // otherwise an index may be that of another repository
				byRepo[repo] = append(byRepo[repo], image.Indexes...)
			}
		}
	}
	return byRepo
}

// wasScannedIn reports whether repo has had the manifest. Anyone can put the digest of a private image into an index or a
// report, so the findings of a manifest that repo lacks count only then.
func (r *result) wasScannedIn(repo string, d digest.Digest) bool {
	return slices.Contains(r.Images[d].Repositories, repo)
}
