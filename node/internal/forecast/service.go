package forecast

import (
	"context"
	"fmt"
	"strings"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
)

// maxConcurrent limits the forecasts on one node. They share one encoder with the downloads of sites.
const maxConcurrent = 2

// Catalog is the metadata of the mesh; metadata.Catalog implements it.
type Catalog interface {
	Manifest(ctx context.Context, repo string, ref oci.Reference) (metadata.Manifest, error)
	ViewTags(fn func(*metadata.TagView) error) error
}

// Blobs is the blob store of the mesh; mesh.Blobs implements it.
type Blobs interface {
	HasProvenCopy(ctx context.Context, d digest.Digest) bool
	NewDeltaEstimator() *mesh.DeltaEstimator
}

// Config holds the dependencies of a Service. All fields are required.
type Config struct {
	Catalog   Catalog
	Blobs     Blobs
	Manifests bundle.ManifestSource // it must not ask an upstream
	// ResolveMirrored returns the name in this mesh of a mirrored repository.
	ResolveMirrored func(host, name string) (repo string, ok bool)
	// MayUseAsDeltaBase is the rule by which the centre accepts the bases that a site offers for a blob of repo.
	MayUseAsDeltaBase func(ctx context.Context, repo string, base digest.Digest, mayPull func(repo string) bool) bool
	// CheckPlatform returns an error if the config of a single image states none of the platforms.
	CheckPlatform     func(ctx context.Context, config oci.Descriptor, platforms []v1.Platform) error
	ClassifyReceivers func(ctx context.Context, sites admin.SiteSelector, images []oci.ImageID, platforms []string) (fleet.Receivers, error)
}

// Service makes forecasts.
type Service struct {
	cfg   Config
	slots chan struct{} // semaphore
}

// New returns a Service.
func New(cfg Config) *Service { return &Service{cfg: cfg, slots: make(chan struct{}, maxConcurrent)} }

// run is the state of one forecast.
type run struct {
	Config
	images    []admin.ForecastImage
	ids       []oci.ImageID // of images
	estimator *mesh.DeltaEstimator
	contents  map[contentKey]bundle.Content
	isHeld    map[digest.Digest]bool // whether the centre has each blob that was asked for
	notes     []string
}

// Forecast returns what the images of query will take on the links of the selected sites.
func (s *Service) Forecast(ctx context.Context, query admin.ForecastQuery) (admin.Forecast, error) {
	r := &run{Config: s.cfg, estimator: s.cfg.Blobs.NewDeltaEstimator(), contents: map[contentKey]bundle.Content{}, isHeld: map[digest.Digest]bool{}}
	if err := checkQuery(query); err != nil {
		return admin.Forecast{}, err
	}
	for _, name := range query.Images {
		if err := r.addImage(ctx, name); err != nil {
			return admin.Forecast{}, err
		}
	}
	select {
	case s.slots <- struct{}{}:
		defer func() { <-s.slots }()
	default:
		return admin.Forecast{}, oci.ErrTooManyRequests.Because("this node is making %d forecasts already: wait, or use another node", maxConcurrent)
	}
	progress.BeginWait(ctx, "reading the reports of the sites", progress.MaxWait)
	receivers, err := r.ClassifyReceivers(ctx, query.SiteSelector, r.ids, query.Platforms)
	if err != nil {
		return admin.Forecast{}, err
	}
	r.noteAssumptions(receivers)
	sums := newTally()
	for i, class := range receivers.Classes {
		d, err := r.predictDownload(ctx, class, fmt.Sprintf("group %d of %d", i+1, len(receivers.Classes)))
		if err != nil {
			return admin.Forecast{}, err
		}
		have, err := r.nameServedImages(class)
		if err != nil {
			return admin.Forecast{}, err
		}
		sums.addClass(class, have, d)
	}
	result := sums.summarize()
	result.Images = r.images
	result.Notes = r.notes
	result.Silent = receivers.Silent
	return result, nil
}

func checkQuery(query admin.ForecastQuery) error {
	if len(query.Images) == 0 || len(query.Images) > admin.MaxForecastImages {
		return oci.ErrUnsupported.Because("a forecast needs 1 to %d images", admin.MaxForecastImages)
	}
	return admin.SitePin{Site: query.Site, Labels: query.Labels, Repo: "**", Platforms: query.Platforms}.Check()
}

// addImage looks up REPO:TAG or REPO@DIGEST in the metadata.
func (r *run) addImage(ctx context.Context, name string) error {
	at := strings.IndexByte(name, '@')
	if at < 0 {
		at = strings.LastIndexByte(name, ':')
	}
	if at < 0 {
		return oci.ErrUnsupported.Because("%.200q is neither REPO:TAG nor REPO@DIGEST", name)
	}
	repo := name[:at]
	ref, err := oci.ParseReference(name[at+1:])
	if err != nil {
		return err
	}
	if err := oci.CheckName(repo); err != nil {
		return err
	}
	resolved, isMirrored := r.ResolveMirrored("", repo)
	if isMirrored {
		repo = resolved
	}
	name = repo + name[at:]
	manifest, err := r.Catalog.Manifest(ctx, repo, ref)
	switch {
	case oci.IsManifestUnknown(err) && isMirrored:
		return oci.ErrManifestUnknown.Because("the centre has not fetched %s, and a forecast asks no upstream: "+
			"pull it through the centre first, by its digest if a pin for sites selects the tag", name)
	case oci.IsManifestUnknown(err):
		return oci.ErrManifestUnknown.Because("the centre has no image %s: push it first, under a tag that no pin for sites selects", name)
	case err != nil:
		return err
	}
	if isMirrored && ref.Tag != "" {
		r.addNote("%s is the image that the centre has under that tag; its upstream was not asked for a newer one", name)
	}
	r.images = append(r.images, admin.ForecastImage{Name: name, Digest: manifest.Digest})
	r.ids = append(r.ids, oci.ImageID{Repository: repo, Digest: manifest.Digest})
	return nil
}

// noteAssumptions says which sites the forecast leaves out, and what it assumes of the others.
func (r *run) noteAssumptions(receivers fleet.Receivers) {
	for _, repo := range receivers.Unpinned {
		r.addNote("no pin of these sites covers %s yet, so every site that may pull it is included", repo)
	}
	var unknown, undecided int
	for _, class := range receivers.Classes {
		if class.MinWholeSize == 0 {
			undecided += len(class.Sites)
		}
		if !class.IsKnown {
			unknown += len(class.Sites)
		}
	}
	for _, count := range []struct {
		sites int
		text  string
	}{
		{receivers.Uninvolved, "sites that are left out, because their pins or rights cover none of the repositories"},
		{receivers.Unlinked, "sites that are left out, because they have not enrolled (flotilla bundle export --dry-run shows the size of a bundle)"},
		{undecided, "sites that have not reported how they take deltas, so that they may download more or less"},
		{unknown, "sites whose last report is incomplete, so that they may download less"},
	} {
		if count.sites > 0 {
			r.addNote("%s: %d", count.text, count.sites)
		}
	}
}
