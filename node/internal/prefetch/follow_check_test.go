package prefetch

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// fakeRepo is one repository, at an upstream and in the mesh. It implements the methods of Mirror and
// Catalog that a check calls.
type fakeRepo struct {
	Mirror
	Catalog

	roundTrip time.Duration // of each lookup
	mu        sync.Mutex    // held by the methods that a check calls

	manifests map[digest.Digest]metadata.Manifest
	tags      map[string]digest.Digest
	referrers map[digest.Digest][]v1.Descriptor
	failures  map[string]error // by "tags", "referrers", a reference, or "" for every lookup
	lookups   int
	sync      *admin.SyncStatus

	stored     map[digest.Digest]bool
	storedTags taggedImages
	isLagging  bool // stored tags do not move
}

func newFakeRepo() *fakeRepo {
	return &fakeRepo{
		manifests: map[digest.Digest]metadata.Manifest{}, tags: map[string]digest.Digest{}, referrers: map[digest.Digest][]v1.Descriptor{},
		failures: map[string]error{}, stored: map[digest.Digest]bool{}, storedTags: taggedImages{},
	}
}

// put adds an image to the upstream, or with children an index. An empty tag stands for none.
func (r *fakeRepo) put(tag, architecture string, children ...v1.Descriptor) v1.Descriptor {
	name := fmt.Sprint(len(r.manifests), len(r.tags))
	mediaType, fields := oci.TypeImage, map[string]any{
		"config": v1.Descriptor{MediaType: v1.MediaTypeImageConfig, Digest: digest.FromString(name), Size: 1}, "layers": []any{},
	}
	if len(children) > 0 {
		mediaType, fields = oci.TypeIndex, map[string]any{"manifests": children}
	}
	fields["schemaVersion"], fields["mediaType"] = 2, mediaType
	body, _ := json.Marshal(fields)
	d := digest.FromBytes(body)
	r.manifests[d] = metadata.Manifest{Digest: d, MediaType: mediaType, Body: body}
	if tag != "" {
		r.tags[tag] = d
	}
	return v1.Descriptor{MediaType: mediaType, Digest: d, Size: int64(len(body)), Platform: &v1.Platform{OS: "linux", Architecture: architecture}}
}

func (r *fakeRepo) putReferrer(subject digest.Digest) digest.Digest {
	referrer := r.put("", "")
	r.referrers[subject] = append(r.referrers[subject], referrer)
	return referrer.Digest
}

// lookup counts a request to the upstream. The caller holds r.mu, which is free during the round trip.
func (r *fakeRepo) lookup(what string) error {
	r.lookups++
	r.mu.Unlock()
	time.Sleep(r.roundTrip)
	r.mu.Lock()
	return errors.Join(r.failures[""], r.failures[what])
}

func (r *fakeRepo) FetchManifest(_ context.Context, repo string, ref oci.Reference) (digest.Digest, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	d := ref.Digest
	if r.stored[d] {
		return d, nil
	}
	if err := r.lookup(ref.String()); err != nil {
		return "", err
	}
	if ref.Tag != "" {
		d = r.tags[ref.Tag]
	}
	if r.manifests[d].Body == nil {
		return "", oci.ErrManifestUnknown
	}
	if tag := (repoTag{repo, ref.Tag}); ref.Tag != "" && (!r.isLagging || r.storedTags[tag] == "") {
		r.storedTags[tag] = d
	}
	r.stored[d] = true
	return d, nil
}

func (r *fakeRepo) UpstreamTags(context.Context, string) ([]string, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.lookup("tags"); err != nil {
		return nil, err
	}
	return slices.Collect(maps.Keys(r.tags)), nil
}

func (r *fakeRepo) UpstreamReferrers(_ context.Context, _ string, subject digest.Digest) ([]v1.Descriptor, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.referrers[subject], r.lookup("referrers")
}

func (r *fakeRepo) CoveringSync(string, string, []v1.Platform) (admin.SyncStatus, bool) {
	if r.sync == nil {
		return admin.SyncStatus{}, false
	}
	return *r.sync, true
}

func (r *fakeRepo) Manifest(_ context.Context, repo string, ref oci.Reference) (metadata.Manifest, error) {
	r.mu.Lock()
	d := r.storedTags[repoTag{repo, ref.Tag}]
	r.mu.Unlock()
	return r.ManifestHere(repo, d)
}

func (r *fakeRepo) ManifestHere(_ string, d digest.Digest) (metadata.Manifest, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.stored[d] {
		return metadata.Manifest{}, oci.ErrManifestUnknown
	}
	return r.manifests[d], nil
}

// followedPin runs the checks of one pin on a fakeRepo, as the leader does.
type followedPin struct {
	*fakeRepo
	t        *testing.T
	follower *follower
	pin      pin
	outcome  followOutcome
}

func newFollowedPin(t *testing.T, p admin.Pin) *followedPin {
	r := newFakeRepo()
	compiled, err := compilePin(p, p.Repo)
	if err != nil {
		t.Fatal(err)
	}
	s := &Service{cfg: Config{Mirror: r, Catalog: r}}
	return &followedPin{fakeRepo: r, t: t, pin: compiled, follower: &follower{Service: s, schedules: map[followRule]followSchedule{}}}
}

func (f *followedPin) followedTags() taggedImages {
	tags := maps.Clone(f.storedTags)
	maps.DeleteFunc(tags, func(tag repoTag, _ digest.Digest) bool { return !f.pin.followsTag(tag.name) })
	return tags
}

func (f *followedPin) check() followStatus {
	rule := f.pin.followRule()
	schedule, _ := f.follower.scheduleOf(rule)
	check := upstreamCheck{cfg: &f.follower.cfg, pin: f.pin, stored: f.followedTags(), checked: schedule.checked, cursor: schedule.cursor}
	f.lookups = 0
	err := check.run(f.t.Context())
	f.outcome = f.outcome.withCheckResult(&check, err)
	f.follower.reschedule(rule, schedule, &check, f.followedTags(), err == nil)
	return f.status()
}

func (f *followedPin) status() followStatus {
	return f.follower.assessOutcome(f.pin, f.outcome, f.followedTags())
}

func signatureTag(d digest.Digest) string { return oci.ReferrersTag(d) + ".sig" }

// TestCheckFetchesWhatBelongsToThePin: the selected tags and platforms, and their attachments in both
// forms, whether or not the upstream lists its tags. Nothing else is fetched.
func TestCheckFetchesWhatBelongsToThePin(t *testing.T) {
	for tag, listErr := range map[string]error{"v*": nil, "v1": oci.ErrDenied} {
		f := newFollowedPin(t, admin.Pin{Repo: "app", Tag: tag, Platform: "linux/arm64"})
		f.failures["tags"] = listErr
		amd, arm := f.put("", "amd64"), f.put("", "arm64")
		index := f.put("v1", "", amd, arm).Digest
		sbom := f.put(oci.ReferrersTag(index)+".sbom", "").Digest
		referrer := f.putReferrer(arm.Digest)
		want := []digest.Digest{
			index, arm.Digest, sbom, referrer, f.putReferrer(sbom),
			f.put(signatureTag(arm.Digest), "").Digest, f.put(signatureTag(referrer), "").Digest, f.put(oci.ReferrersTag(index)+".att", "").Digest,
		}
		f.put(signatureTag(amd.Digest), "")
		f.put(signatureTag(f.put("nightly", "arm64").Digest), "")
		status := f.check()
		slices.Sort(want)
		if status != (followStatus{}) || !slices.Equal(slices.Sorted(maps.Keys(f.stored)), want) {
			t.Errorf("tag %s: %+v; %d manifests are stored, want %d", tag, status, len(f.stored), len(want))
		}
	}
}

// TestStatusAfterCheck: what a pin that was complete says after something has happened, and another check.
func TestStatusAfterCheck(t *testing.T) {
	down := oci.ErrUnavailable.Because("no route")
	for name, tc := range map[string]struct {
		change       func(f *followedPin, image digest.Digest)
		why, warning string
	}{
		"nothing":               {change: func(*followedPin, digest.Digest) {}},
		"the tag is deleted":    {change: func(f *followedPin, _ digest.Digest) { delete(f.tags, "v1") }},
		"another platform only": {change: func(f *followedPin, _ digest.Digest) { f.put("v2", "", f.put("", "mips")) }},
		"an outage":             {change: func(f *followedPin, _ digest.Digest) { f.failures[""] = down }, warning: "no route"},
		"an expired password": {why: "wrong password", change: func(f *followedPin, _ digest.Digest) {
			f.failures[""] = oci.ErrDenied.Because("wrong password")
		}},
		"a new tag fails": {why: "app:v2: no route", change: func(f *followedPin, _ digest.Digest) {
			f.put("v2", "arm64")
			f.failures["v2"] = down
		}},
		"a new tag fails, and then everything": {why: "no route", change: func(f *followedPin, _ digest.Digest) {
			f.put("v2", "arm64")
			f.failures["v2"] = down
			f.check()
			f.failures[""] = down
		}},
		"a client pulls a new tag before an outage": {why: "no route", change: func(f *followedPin, _ digest.Digest) {
			f.storedTags[repoTag{"app", "v2"}] = f.put("v2", "arm64").Digest
			f.failures[""] = down
		}},
		"the referrers of a new image fail": {why: "no route", change: func(f *followedPin, _ digest.Digest) {
			f.put("v2", "arm64")
			f.failures["referrers"] = down
		}},
		"a new referrer fails": {why: "no route", change: func(f *followedPin, image digest.Digest) {
			f.failures[f.putReferrer(image).String()] = down
		}},
		"the tag lags": {why: "the tag v1 has moved", change: func(f *followedPin, _ digest.Digest) {
			f.isLagging = true
			f.put("v1", "arm64")
		}},
		"a second signature lags": {why: ".sig has moved", change: func(f *followedPin, image digest.Digest) {
			f.isLagging = true
			f.put(signatureTag(image), "")
		}},
		"a sparse index": {why: "for linux/arm64; select the others with --platform", change: func(f *followedPin, _ digest.Digest) {
			absent := f.put("", "arm64")
			f.put("v2", "", absent, f.put("", "amd64"))
			delete(f.manifests, absent.Digest)
		}},
	} {
		f := newFollowedPin(t, admin.Pin{Repo: "app", Tag: "v*", Platform: "linux/arm64"})
		image := f.put("v1", "arm64").Digest
		f.put(signatureTag(image), "")
		if before, after := f.status(), f.check(); before.why == "" || after != (followStatus{}) {
			t.Fatalf("before the first check %+v, after it %+v", before, after)
		}
		tc.change(f, image)
		if got := f.check(); !says(got.why, tc.why) || !says(got.warning, tc.warning) {
			t.Errorf("%s: %+v", name, got)
		}
		clear(f.failures)
		f.isLagging = false
		if name != "a sparse index" && f.check() != (followStatus{}) {
			t.Errorf("%s, after it has ended: %+v", name, f.status())
		}
	}
}

// TestCheckIsBounded: the largest pin costs a fixed number of lookups, and still finds every late
// signature: one under a tag at once, and a referrer after some checks. An outage costs a few lookups.
func TestCheckIsBounded(t *testing.T) {
	f := newFollowedPin(t, admin.Pin{Repo: "app"})
	var images []digest.Digest
	for i := range maxFollowedTags {
		image := f.put("", "arm64")
		f.put(fmt.Sprint("v", i), "", image, f.put("", "amd64"))
		images = append(images, image.Digest)
	}
	f.check()
	const limit = 1 + maxFollowedTags + recheckBudget
	if status := f.check(); status != (followStatus{}) || f.lookups > limit {
		t.Errorf("%+v after %d lookups, want at most %d", status, f.lookups, limit)
	}
	signature := f.put(signatureTag(images[150]), "").Digest
	f.check()
	if !f.stored[signature] {
		t.Error("a new signature tag was not fetched")
	}
	var referrers []digest.Digest
	for _, image := range images {
		referrers = append(referrers, f.putReferrer(image))
	}
	for range 10 {
		f.check()
	}
	if i := slices.IndexFunc(referrers, func(d digest.Digest) bool { return !f.stored[d] }); i >= 0 {
		t.Errorf("the referrer of image %d was not fetched", i)
	}
	f.failures["referrers"] = oci.ErrUnavailable
	f.check()
	if f.lookups > 1+3*maxFailedLookups {
		t.Errorf("%d lookups in an outage", f.lookups)
	}
}

// TestPinThatCannotBeFollowed: the status names the remedy.
func TestPinThatCannotBeFollowed(t *testing.T) {
	f := newFollowedPin(t, admin.Pin{Repo: "app", Tag: "v*", Platform: "linux/arm64"})
	f.put("v", "", f.put("", "amd64"))
	if got := f.check(); got.why != "the upstream has no image for linux/arm64" {
		t.Errorf("another platform: %+v", got)
	}
	for i := range maxFollowedTags {
		f.put(fmt.Sprint("v", i), "arm64")
	}
	if got := f.check(); f.lookups != 1 || !strings.HasSuffix(got.why, "flotilla sync add 'app' --tag 'v*' --platform linux/arm64") {
		t.Errorf("too many tags: %+v after %d lookups", got, f.lookups)
	}
	f.sync = &(admin.SyncStatus{})
	if !strings.Contains(f.status().why, "has not copied all images") {
		t.Errorf("a sync that has not run: %+v", f.status())
	}
	f.sync.State = admin.SyncCurrent
	if f.status() != (followStatus{}) {
		t.Errorf("a current sync: %+v", f.status())
	}
}

func TestCheckPaysNoRoundTripForEachTagOrPlatform(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFollowedPin(t, admin.Pin{Repo: "app", Tag: "v*"})
		f.roundTrip = time.Second
		const tags, platforms = 31, 20
		for i := range tags {
			var images []v1.Descriptor
			for range platforms {
				images = append(images, f.put("", "amd64"))
			}
			f.put(fmt.Sprint("v", i), "", images...)
		}

		began := time.Now()
		status := f.check()

		if roundTrips := time.Since(began) / f.roundTrip; status != (followStatus{}) || roundTrips > 16 {
			t.Errorf("a check took %d round trips, want at most 16: %+v", roundTrips, status)
		}
		if want := 1 + 2*tags*(1+platforms); f.lookups != want {
			t.Errorf("%d lookups, want %d: the tag list, and each manifest with its referrers", f.lookups, want)
		}
	})
}
