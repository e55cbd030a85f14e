package upstream_test

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

func TestRevalidateFollowsATag(t *testing.T) {
	t.Parallel()
	for _, system := range registrytest.Systems() {
		t.Run(string(system), func(t *testing.T) {
			s, app := start(t, system)
			s.Private(app)
			r := client(t, s)

			var known oci.Descriptor
			for _, architecture := range []string{"amd64", "arm64"} {
				want := s.Image(app, architecture, nil, "moving")
				for range 3 {
					got, err := r.Revalidate(t.Context(), app, "moving", known)
					if err != nil || got.Digest != want.Digest || got.Size != want.Size || got.MediaType != want.MediaType {
						t.Fatalf("with %+v known, Revalidate = %+v, %v; want %+v", known, got, err, want)
					}
					known = got
				}
			}

			if pulls := s.Counts().Pulls["moving"]; pulls != 0 {
				t.Errorf("the registry has counted %d pulls, want none", pulls)
			}
		})
	}
}

// The registry answers 304 to every conditional request, although its tag has moved after the first.
func TestRevalidateTrustsOnlyETagsThatAreDigests(t *testing.T) {
	t.Parallel()
	const newIndex = `{"schemaVersion":2,"manifests":[]}`
	old := oci.Descriptor{MediaType: oci.TypeIndex, Digest: digest.FromString("old"), Size: 3}
	moved := digest.FromString(newIndex)
	strong := strconv.Quote(old.Digest.String())

	for name, row := range map[string]struct {
		etag        string
		digestOf304 digest.Digest
		want        digest.Digest
		wantStatus  []int
	}{
		"the digest":                {strong, "", old.Digest, []int{200, 304}},
		"repeated in the 304":       {strong, old.Digest, old.Digest, []int{200, 304}},
		"contradicted by the 304":   {strong, moved, moved, []int{200, 304, 200}},
		"no ETag":                   {"", "", moved, []int{200, 200}},
		"a weak one":                {"W/" + strong, "", moved, []int{200, 200}},
		"that of a file server":     {`"5f3a-1c"`, "", moved, []int{200, 200}},
		"the digest without quotes": {old.Digest.String(), "", moved, []int{200, 200}},
	} {
		t.Run(name, func(t *testing.T) {
			var statuses []int
			s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
				status, named := http.StatusOK, moved
				switch {
				case len(statuses) == 0:
					named = old.Digest
				case q.Header.Get("If-None-Match") != "":
					status, named = http.StatusNotModified, row.digestOf304
				}
				statuses = append(statuses, status)

				w.Header().Set("Content-Type", oci.TypeIndex)
				w.Header().Set("Docker-Content-Digest", named.String())
				w.Header().Set("ETag", row.etag)
				w.WriteHeader(status)
				_, _ = w.Write([]byte(newIndex))
			}))
			defer s.Close()

			r, err := upstream.New(upstream.Config{URL: s.URL})
			if err != nil {
				t.Fatal(err)
			}
			defer r.Close()

			if _, err := r.Revalidate(t.Context(), "app", "v1", old); err != nil {
				t.Fatal(err)
			}
			got, err := r.Revalidate(t.Context(), "app", "v1", old)
			s.Close() // waits for the handlers

			if err != nil || got.Digest != row.want || !slices.Equal(statuses, row.wantStatus) {
				t.Errorf("Revalidate = %s, %v, after the statuses %v; want %s after %v", got.Digest, err, statuses, row.want, row.wantStatus)
			}
		})
	}
}
