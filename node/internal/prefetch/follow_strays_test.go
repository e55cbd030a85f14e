package prefetch

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestCheckFetchesTagsThatFollowNoImage(t *testing.T) {
	t.Parallel()
	f := newFollowedPin(t, admin.Pin{Repo: "app"})
	arm := f.put("", "arm64")
	index := f.put("", "", arm).Digest
	f.tags[oci.ReferrersTag(index)] = index
	stray := signatureTag(digest.FromString("an image elsewhere"))
	want := []digest.Digest{index, arm.Digest, f.putReferrer(index), f.put(stray, "").Digest}
	f.failures[stray] = oci.ErrUnavailable
	if status := f.check(); status.why == "" {
		t.Errorf("without the signature: %+v", status)
	}
	clear(f.failures)
	if status := f.check(); status != (followStatus{}) || slices.ContainsFunc(want, func(d digest.Digest) bool { return !f.stored[d] }) {
		t.Errorf("%+v, with %d of %d manifests", status, len(f.stored), len(want))
	}

	for i := range maxFollowedTags {
		f.put(signatureTag(digest.FromString(fmt.Sprint(i))), "")
	}
	if status := f.check(); !strings.Contains(status.why, "sync add") {
		t.Errorf("too many signatures: %+v", status)
	}
	f.put("latest", "arm64")
	if status := f.check(); status.why != "" || status.warning == "" || f.lookups > 10 {
		t.Errorf("too many signatures beside a release: %+v after %d lookups", status, f.lookups)
	}
}
