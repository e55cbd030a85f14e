package bucket

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"net/url"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	sectionField = "bucket"
	urlScheme    = "s3://"
	// maxTextLength is the limit of S3 for an object's name, less the name of a blob.
	maxTextLength = 800
)

var errNoBucket = oci.ErrDenied.Because("the mesh has no bucket: add the section bucket with flotilla apply")

func newTable() settings.Table[admin.Bucket] {
	return settings.Table[admin.Bucket]{Prefix: metadata.BucketSettingPrefix, Noun: "buckets", Max: 1}
}

// deriveSettingID names the setting of a new bucket. The marks last as long as that setting, so a move keeps its ID.
func deriveSettingID(spec admin.Bucket) string { return hashText(spec.URL) }

func hashText(text string) string { return digest.FromString(text).Encoded()[:16] }

// isSameServer reports whether both sections make a node send the same requests.
func isSameServer(a, b admin.Bucket) bool {
	isSamePlace := a.URL == b.URL && a.Endpoint == b.Endpoint && a.Region == b.Region
	return isSamePlace && a.URLStyle == b.URLStyle && a.InstanceRole == b.InstanceRole
}

// readSetting returns the zero value if the mesh has no bucket.
func readSetting(from settings.Reader) (settings.Row[admin.Bucket], error) {
	rows, err := newTable().Rows(from)
	if len(rows) == 0 {
		return settings.Row[admin.Bucket]{}, err
	}
	return rows[0], nil
}

// Check returns the mistakes in a section that do not depend on the state of a mesh. Its errors quote no URL, which may
// contain a key.
func Check(spec admin.Bucket) error {
	if isSameServer(spec, admin.Bucket{}) && spec.Zones == nil && !spec.OutlastsZones {
		return nil
	}
	switch {
	case !isValidURL(spec.URL):
		return oci.ErrUnsupported.Because("url must be s3://BUCKET or s3://BUCKET/FOLDER; the server goes into endpoint, and the key into the nodes' AWS_* variables")
	case spec.Endpoint != "" && !isValidEndpoint(spec.Endpoint):
		return oci.ErrUnsupported.Because("endpoint must be a URL without a path or a key, such as https://s3.example:9000")
	case !isPlainText(spec.Region):
		return oci.ErrUnsupported.Because("region must be a name without spaces, such as eu-central-1")
	case !slices.Contains([]string{"", "auto", "path", "virtual"}, spec.URLStyle):
		return oci.ErrUnsupported.Because("urlStyle must be auto, path or virtual")
	case len(sortZones(spec.Zones)) > 1 && !spec.OutlastsZones:
		return oci.ErrUnsupported.Because("the bucket would replace the copies of several zones: list only the zone that it is in, or add outlastsZones: true if it survives the loss of any of them")
	}
	return nil
}

func isPlainText(text string) bool {
	return len(text) <= maxTextLength && !strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' })
}

func isValidURL(text string) bool {
	path, hasScheme := strings.CutPrefix(strings.TrimRight(text, "/"), urlScheme)
	return hasScheme && isPlainText(path) && fs.ValidPath(path) && !strings.ContainsAny(path, ":@?")
}

func isValidEndpoint(text string) bool {
	u, err := url.Parse(text)
	if err != nil {
		return false
	}
	isHTTP := u.Scheme == "https" || u.Scheme == "http"
	return isHTTP && isPlainText(text) && strings.EqualFold(strings.TrimRight(text, "/"), u.Scheme+"://"+u.Host)
}

// sortZones returns a set that is not nil.
func sortZones(zones []string) []string {
	return append([]string{}, slices.Compact(slices.Sorted(slices.Values(zones)))...)
}

// describeServer shows all that decides where a node sends its requests.
func describeServer(spec admin.Bucket) string {
	text := "bucket " + spec.URL
	for _, field := range [][2]string{{"at", spec.Endpoint}, {"in region", spec.Region}, {"with URL style", spec.URLStyle}} {
		if field[1] != "" {
			text += " " + field[0] + " " + field[1]
		}
	}
	if spec.InstanceRole {
		text += " with the instance's role"
	}
	return text
}

func describeSetting(spec admin.Bucket) []string {
	if spec.URL == "" {
		return nil
	}
	text := fmt.Sprintf("%s, for the zones [%s]", describeServer(spec), strings.Join(spec.Zones, ", "))
	if spec.OutlastsZones {
		text += ", whose failure it survives"
	}
	return []string{text}
}

// section implements settings.Section.
type section struct {
	service *Service // nil in a dry run without a mesh
}

// Section returns the section "bucket" of the configuration document.
func (s *Service) Section() settings.Section { return section{s} }

// SectionForDryRun returns a section that makes only the checks that need no mesh.
func SectionForDryRun() settings.Section { return section{} }

// Export implements settings.Section.
func (section) Export(p *settings.Plan) (settings.Content, error) {
	row, err := readSetting(p)
	if row.ID == "" {
		return settings.Content{}, err
	}
	lines := describeSetting(row.Value)
	return settings.Content{Value: map[string]admin.Bucket{sectionField: row.Value}, Lines: lines, Revision: settings.RevisionOf(lines)}, nil
}

// NewDraft implements settings.Section.
func (sec section) NewDraft() settings.Draft {
	var decoded admin.Bucket
	return settings.Draft{
		Fields: map[string]any{sectionField: &decoded},
		Stage: func(ctx context.Context, p *settings.Plan, src *settings.Source) ([]string, error) {
			spec := decoded
			err := Check(spec)
			if err == nil && sec.service != nil {
				spec, err = sec.service.stageSetting(ctx, p, spec)
			}
			if err != nil {
				return nil, src.Locate(sectionField, err)
			}
			return describeSetting(spec), nil
		},
	}
}

// stageSetting replaces the stored section with spec, whose URL may be "", and returns spec with its defaults.
func (s *Service) stageSetting(ctx context.Context, p *settings.Plan, spec admin.Bucket) (admin.Bucket, error) {
	row, err := readSetting(p)
	if err != nil {
		return spec, err
	}
	stored := row.Value
	if spec.URL != "" {
		optionalZones := stored.Zones
		if p.Options().IsUnattended { // the first node of a new mesh applies its file before the other zones can join
			optionalZones = spec.Zones
		}
		if spec, err = s.normalize(spec, optionalZones); err != nil {
			return spec, err
		}
	}
	if slices.Equal(describeSetting(spec), describeSetting(stored)) {
		return spec, nil
	}
	p.AfterCommit(func(ctx context.Context, _ *settings.Result) error {
		s.askMembers(ctx, memberRequest{HasNews: true})
		return nil
	})

	switch {
	case spec.URL == "":
		if err := s.checkDisksSuffice(ctx, stored, p.Options().AcceptedMissing); err != nil {
			return spec, err
		}
		return spec, newTable().Delete(p, row.ID)
	case stored.URL == "":
		return spec, s.stageNewBucket(ctx, p, row, spec)
	}
	return spec, s.stageChange(ctx, p, row, spec)
}

// stageNewBucket replaces the stored section, if there is one, with a bucket that has no marks.
func (s *Service) stageNewBucket(ctx context.Context, p *settings.Plan, stored settings.Row[admin.Bucket], spec admin.Bucket) error {
	if err := s.requireUsableFolder(ctx, p, spec); err != nil {
		return err
	}

	id := deriveSettingID(spec)
	if id == stored.ID { // the mesh has once moved away from this URL, and only another key ends the marks
		id = hashText(id)
	}
	if stored.ID != "" {
		if err := newTable().Delete(p, stored.ID); err != nil {
			return err
		}
	}
	return newTable().Put(p, id, spec)
}

// stageChange checks that the members can read the bucket before they rely on it more than they did, or at another place.
func (s *Service) stageChange(ctx context.Context, p *settings.Plan, row settings.Row[admin.Bucket], spec admin.Bucket) error {
	stored := row.Value
	if !isSubset(stored.Zones, spec.Zones) {
		if err := s.warnOfRoom(ctx, p, spec); err != nil {
			return err
		}
	}
	if isSameServer(stored, spec) && isSubset(spec.Zones, stored.Zones) {
		return newTable().Put(p, row.ID, spec)
	}

	snapshots, record, err := s.readSaves()
	if err != nil {
		return err
	}
	isUnused := len(snapshots) == 0 && record.SavedAt.IsZero()
	switch {
	case isUnused && stored.URL != spec.URL:
		return s.stageNewBucket(ctx, p, row, spec)
	case isUnused:
		err = s.requireUsableFolder(ctx, p, spec)
	case isSameServer(stored, spec):
		err = s.requireMarker(ctx, spec, markerOwn)
	default:
		err = s.stageMove(ctx, p, spec, p.Options().AcceptedMissing)
	}

	mayStartOver := errors.Is(err, oci.ErrDenied) && stored.URL != spec.URL
	if mayStartOver && s.checkDisksSuffice(ctx, stored, 0) == nil {
		isCopy := s.readMarker(ctx, s.newTarget(spec)).State == markerOwn
		if !isCopy {
			return s.stageNewBucket(ctx, p, row, spec)
		}
		err = s.stageMove(ctx, p, spec, math.MaxInt) // the disks have all that it lacks
	}
	if err != nil {
		return err
	}
	return newTable().Put(p, row.ID, spec)
}

// normalize fills in the defaults of a section that has passed Check. optionalZones need have no members.
func (s *Service) normalize(spec admin.Bucket, optionalZones []string) (admin.Bucket, error) {
	spec.URL = strings.TrimRight(spec.URL, "/")
	spec.Endpoint = strings.TrimRight(spec.Endpoint, "/")
	var known []string
	for _, m := range s.cfg.Catalog.Members() {
		known = append(known, m.Zone)
	}
	known = sortZones(known)
	if spec.Zones == nil {
		if len(known) > 1 {
			return spec, oci.ErrUnsupported.Because("zones is required, because the mesh has several: list those of %s that offload their blobs to the bucket, or none", strings.Join(known, ", "))
		}
		spec.Zones = known
	}
	spec.Zones = sortZones(spec.Zones)
	for _, zone := range spec.Zones {
		if !slices.Contains(known, zone) && !slices.Contains(optionalZones, zone) {
			return spec, oci.ErrUnsupported.Because("zones: no member is in the zone %.64q; the mesh has %s", zone, strings.Join(known, ", "))
		}
	}
	return spec, nil
}

// requireUsableFolder checks a bucket in which nothing is saved yet.
func (s *Service) requireUsableFolder(ctx context.Context, p *settings.Plan, spec admin.Bucket) error {
	if p.Options().IsUnattended { // a new mesh must start in order to take its bucket over; status names any fault
		return nil
	}
	return s.requireMarker(ctx, spec, markerOwn, markerAbsent)
}

func isSubset(part, whole []string) bool {
	return !slices.ContainsFunc(part, func(zone string) bool { return !slices.Contains(whole, zone) })
}
