package scan

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/scanresult"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	historyLimit    = 100 // changes of the tag that are searched for unmerged results
	maxSaveAttempts = 10
	maxManifestSize = 64 << 10
	// unchangedTTL is the age from which a result is saved again without a change, because status judges scans by its date.
	unchangedTTL = 30 * time.Minute
)

// store holds the result of a run, and keeps it in the mesh.
//
// The registry API cannot move a tag conditionally, so one run may overwrite another's result. The tag's history
// shows that, and the run that has set the tag last merges what it has displaced. A result is deleted only
// after one that includes it was tagged, so the next run also recovers what a killed one has displaced.
type store struct {
	client *client.Client
	repo   string
	robot  string // results that other accounts have tagged are neither read nor deleted
	isOpen bool   // the mesh has no accounts, so every result counts as the robot's

	result     *scanresult.Result
	superseded []digest.Digest             // stored results that result includes or discards
	dropped    map[digest.Digest]time.Time // images to omit, unless they have an attempt after this time

	taggedDigest digest.Digest      // what the tag named at the last load or save; "" if that is uncertain
	tagged       *scanresult.Result // the content of taggedDigest, or nil
	pushedSize   int                // of the last result that this store has pushed, in bytes
}

// load merges the stored results, or discards them unread. current, if set, may be older than the history.
func (s *store) load(ctx context.Context, current digest.Digest, discard bool) error {
	s.result = scanresult.Merge()
	stored, err := s.listResults(ctx)
	if err != nil {
		return err
	}
	if current != "" && !slices.Contains(stored, current) {
		stored = append(stored, current)
	}
	if discard {
		s.superseded = stored
		return nil
	}
	if current != "" && stored[0] == current {
		hasMerged, err := s.mergeStored(ctx, stored[:1])
		if err != nil {
			return err
		}
		if hasMerged {
			s.markAsTagged(current)
		}
	}
	_, err = s.mergeStored(ctx, stored)
	return err
}

// markAsTagged records that the tag names d, whose content is the present result.
func (s *store) markAsTagged(d digest.Digest) {
	s.taggedDigest = d
	s.tagged = &scanresult.Result{UpdatedAt: s.result.UpdatedAt, Findings: s.result.Findings, Images: maps.Clone(s.result.Images)}
}

// hasChanges reports whether the result says anything that the tagged one does not. The result must come from scanresult.Merge.
func (s *store) hasChanges() bool {
	isSame := func(a, b scanresult.Image) bool {
		return reflect.DeepEqual(omitVolatileFields(a), omitVolatileFields(b))
	}
	isSameFinding := func(a, b scanresult.Finding) bool { return reflect.DeepEqual(a, b) }
	return s.tagged == nil || !maps.EqualFunc(s.result.Images, s.tagged.Images, isSame) ||
		!slices.EqualFunc(s.result.Findings, s.tagged.Findings, isSameFinding)
}

// omitVolatileFields removes what differs between two attempts with the same outcome. A scanner's errors have times and
// temporary paths.
func omitVolatileFields(image scanresult.Image) scanresult.Image {
	image.AttemptedAt = time.Time{}
	image.ScannedAt = time.Time{}
	if hasScannerFailed(image) {
		image.Error = "failed"
	}
	return image
}

// hasScannerFailed reports whether the last attempt failed although the image was neither blocked nor deleted.
func hasScannerFailed(image scanresult.Image) bool {
	return image.Error != "" && !image.IsRefused()
}

// listResults returns the undeleted results that the robot has tagged, the newest first.
func (s *store) listResults(ctx context.Context) (stored []digest.Digest, _ error) {
	history, err := s.client.History(ctx, client.HistoryQuery{Repo: s.repo, Tag: scanresult.Tag, Limit: historyLimit})
	isDeleted := map[digest.Digest]bool{}
	for _, change := range history.Changes {
		if change.Digest != "" && (s.isOpen || change.Account == s.robot) && !isDeleted[change.Digest] {
			stored = append(stored, change.Digest)
		}
		isDeleted[change.Before] = change.BeforeIs != ""
	}
	return stored, err
}

// mergeStored adds those of the stored results that are new to this run, and reports whether there were any.
func (s *store) mergeStored(ctx context.Context, stored []digest.Digest) (hasMerged bool, _ error) {
	for _, d := range stored {
		if slices.Contains(s.superseded, d) {
			continue
		}
		other, err := s.fetchResult(ctx, d)
		if err != nil {
			if _, err := s.client.Outline(ctx, s.repo, d.String()); isGone(err) { // another run has merged it meanwhile
				continue
			}
			return false, fmt.Errorf("cannot read the earlier result %s@%s: %w", s.repo, d, err)
		}
		s.result = scanresult.Merge(s.result, other)
		s.superseded = append(s.superseded, d)
		hasMerged = true
	}
	return hasMerged, nil
}

func (s *store) fetchResult(ctx context.Context, d digest.Digest) (*scanresult.Result, error) {
	body, err := s.fetchFile(ctx, d, d, maxManifestSize)
	if err != nil {
		return nil, err
	}
	var manifest v1.Manifest
	if json.Unmarshal(body, &manifest) != nil || len(manifest.Layers) != 1 || manifest.Layers[0].MediaType != scanresult.MediaType {
		return nil, suggestReset(errors.New("it is another kind of artifact"))
	}
	layer, err := s.fetchFile(ctx, d, manifest.Layers[0].Digest, scanresult.MaxSize+1)
	if err != nil {
		return nil, err
	}
	result, err := scanresult.Decode(bytes.NewReader(layer))
	if err != nil && !errors.Is(err, errors.ErrUnsupported) { // a newer format is no damage
		return nil, suggestReset(err)
	}
	return result, err
}

// fetchFile reads a file before it is parsed, so that a broken connection is not taken for damage.
func (s *store) fetchFile(ctx context.Context, manifest, file digest.Digest, limit int64) ([]byte, error) {
	body, err := s.client.OpenFile(ctx, s.repo, manifest, file)
	if client.StatusCode(err) == http.StatusNotFound {
		return nil, suggestReset(err)
	}
	if err != nil {
		return nil, err
	}
	defer body.Close()
	return io.ReadAll(io.LimitReader(body, limit))
}

// suggestReset is only for a damaged or missing result, because a reset loses findings.
func suggestReset(err error) error {
	return fmt.Errorf("%w; if this persists, flotilla scan --reset discards it", err)
}

// save leaves one result in the mesh. It pushes none that only repeats a recent one, because each push is an event that
// may start the next run through a webhook.
func (s *store) save(ctx context.Context) error {
	if s.hasChanges() || time.Since(s.tagged.UpdatedAt).Abs() > unchangedTTL {
		s.taggedDigest = ""
		s.tagged = nil
		own, err := s.tagMergedResult(ctx)
		if err != nil {
			return err
		}
		s.markAsTagged(own)
	}
	return s.deleteSuperseded(ctx, s.taggedDigest)
}

// tagMergedResult tags a result that includes those of all other runs.
func (s *store) tagMergedResult(ctx context.Context) (digest.Digest, error) {
	var own digest.Digest
	for range maxSaveAttempts {
		stored, err := s.listResults(ctx)
		if err != nil {
			return "", err
		}
		if own != "" && len(stored) == 0 {
			return "", fmt.Errorf("the history of %s lacks the new result; %s needs the right to list that repository", s.repo, s.robot)
		}
		if own != "" && stored[0] != own { // the run that has displaced own merges it
			return own, nil
		}
		hasMerged, err := s.mergeStored(ctx, stored)
		if err != nil {
			return "", err
		}
		if own != "" && !hasMerged {
			return own, nil
		}
		own, err = s.pushResult(ctx)
		if err != nil {
			return "", err
		}
		s.superseded = append(s.superseded, own)
	}
	return "", errors.New("other runs keep replacing the result; the next run merges them all")
}

func (s *store) omitDropped(result *scanresult.Result) {
	for d, attemptedAt := range s.dropped {
		if !result.Images[d].AttemptedAt.After(attemptedAt) {
			delete(result.Images, d)
		}
	}
}

func (s *store) pushResult(ctx context.Context) (digest.Digest, error) {
	s.omitDropped(s.result)
	s.result.UpdatedAt = time.Now()
	layer, err := scanresult.Encode(s.result)
	if err != nil {
		return "", fmt.Errorf("%w; scan fewer images or let the scanner ignore more, and start again with --reset", err)
	}
	s.pushedSize = len(layer)
	pusher := s.client.Pusher()
	for _, blob := range [][]byte{v1.DescriptorEmptyJSON.Data, layer} {
		if err := pusher.PushBlob(ctx, s.repo, digest.FromBytes(blob), bytes.NewReader(blob)); err != nil {
			return "", err
		}
	}
	manifest, err := json.Marshal(v1.Manifest{
		Versioned: specs.Versioned{SchemaVersion: 2}, MediaType: v1.MediaTypeImageManifest,
		ArtifactType: scanresult.MediaType, Config: v1.DescriptorEmptyJSON,
		Layers: []v1.Descriptor{{MediaType: scanresult.MediaType, Digest: digest.FromBytes(layer), Size: int64(len(layer))}},
		// No digest is tagged twice, so deleting a superseded result never removes the tag.
		Annotations: map[string]string{v1.AnnotationRevision: rand.Text()},
	})
	if err != nil {
		return "", err
	}
	d := digest.FromBytes(manifest)
	return d, pusher.PushManifest(ctx, s.repo, scanresult.Tag, v1.MediaTypeImageManifest, d, manifest)
}

// deleteSuperseded deletes the results that the tagged result own includes.
func (s *store) deleteSuperseded(ctx context.Context, own digest.Digest) error {
	for _, d := range s.superseded {
		if d == own {
			continue
		}
		if err := s.client.DeleteManifest(ctx, s.repo, d.String()); err != nil && !isGone(err) {
			return fmt.Errorf("the new result is stored, but the previous one was not deleted: %w", err)
		}
	}
	s.superseded = []digest.Digest{own}
	return nil
}

// isGone reports whether a node has answered that a manifest does not exist. A proxy's 404 does not count.
func isGone(err error) bool {
	refusal, ok := errors.AsType[*client.Error](err)
	return ok && (refusal.Code == oci.ErrManifestUnknown.Code || refusal.Code == oci.ErrNameUnknown.Code)
}
