package mirror

import (
	"errors"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// sendBlob makes the upstream answer every request with content. A response breaks off after limit bytes.
// A whole blob comes without its length, as through some proxies.
func (m *loneMirror) sendBlob(content string, limit int) {
	m.setHandler(func(w http.ResponseWriter, r *http.Request) {
		whole := httptest.NewRecorder()
		http.ServeContent(whole, r, "", time.Time{}, strings.NewReader(content))
		maps.Copy(w.Header(), whole.Header())
		if r.Method == http.MethodGet && whole.Code == http.StatusOK {
			w.Header().Del("Content-Length")
			w.(http.Flusher).Flush()
		} else {
			w.WriteHeader(whole.Code)
		}
		_, _ = w.Write(whole.Body.Next(limit))
	})
}

func TestAnUpstreamMustSendAStoredBlobBeforeItsRepositoryMayUseIt(t *testing.T) {
	t.Parallel()
	secret := describeBlob("s")
	link := func(isPermanent bool) func(*loneMirror) error {
		return func(m *loneMirror) error {
			return m.linkBlob(m.t.Context(), mirroredRepo, secret, isPermanent, func() error { return nil })
		}
	}
	for name, row := range map[string]struct {
		use        func(*loneMirror) error
		wantLinked string
	}{
		"a HEAD": {use: func(m *loneMirror) error {
			_, err := m.Blob(m.t.Context(), mirroredRepo, secret.Digest)
			return err
		}},
		"a pull": {use: func(m *loneMirror) error {
			content, _, err := m.Open(m.t.Context(), mirroredRepo, secret.Digest)
			if err != nil {
				return err
			}
			return content.Close()
		}},
		"a pin":  {use: link(false), wantLinked: "s"},
		"a sync": {use: link(true), wantLinked: "S"},
	} {
		for origin, isLeftOver := range map[string]bool{"of another repository": false, "of a deleted image": true} {
			runWithMirror(t, name+" "+origin, func(m *loneMirror) {
				m.disk.contents[secret.Digest] = "s"
				if !isLeftOver {
					m.store("own", "s")
					m.cache(mirroredRepo, "s")
				}

				m.sendBlob("x", 1)
				err := row.use(m)
				if has := m.HasHere(m.t.Context(), mirroredRepo, secret.Digest); err == nil || has || m.listLinked(mirroredRepo) != "" || m.disk.readers > 0 {
					m.t.Errorf("the upstream sent other bytes: %v, usable: %t, %d open files; want a refusal that leaves nothing", err, has, m.disk.readers)
				}

				m.sendBlob("s", 1)
				time.Sleep(time.Second) // simulated, so the first verification has ended by then
				err = row.use(m)
				if linked := m.listLinked(mirroredRepo); err != nil || linked != row.wantLinked {
					m.t.Errorf("the upstream sent the blob: %v, links %q; want it usable, with the links %q", err, linked, row.wantLinked)
				}
				if link, err := m.catalog.BlobHere(mirroredRepo, secret.Digest); err == nil && link.Size != secret.Size {
					m.t.Errorf("the link has %d bytes; want %d", link.Size, secret.Size)
				}
			})
		}
	}
}

func TestALinkLeavesARecordUnlessAMemberThatMayObjectIsDown(t *testing.T) {
	t.Parallel()
	for name, members := range map[string][]ring.Node{"alone": nil, "a member is down": {{ID: "peer", Weight: 1, Down: true}}} {
		runWithMirror(t, name, func(m *loneMirror) {
			r := ring.New(append(members, m.Ring().Nodes()...), 1)
			m.Ring = func() *ring.Ring { return r }
			m.cache(mirroredRepo, "a")

			m.check(m.linkBlob(m.t.Context(), mirroredRepo, describeBlob("a"), true, func() error { return nil }))

			if recorded := m.provenance.ListRecorded(digest.FromString("a")); slices.Contains(recorded, mirroredRepo) != (members == nil) {
				m.t.Errorf("the record is %q; want the repository in it: %t", recorded, members == nil)
			}
		})
	}
}

func TestOnlyAllBytesOfABlobProveThatTheUpstreamHasIt(t *testing.T) {
	t.Parallel()
	blob := digest.FromString("secret")
	for name, row := range map[string]struct {
		digest           digest.Digest
		sent             string
		bytesPerResponse int
		want             error
	}{
		"in pieces":         {digest: blob, sent: "secret", bytesPerResponse: 1},
		"one byte differs":  {digest: blob, sent: "secreT", bytesPerResponse: 5, want: oci.ErrUnavailable},
		"only headers":      {digest: blob, sent: "secret", want: oci.ErrUnavailable},
		"no such blob":      {digest: blob, want: oci.ErrBlobUnknown},
		"an invalid digest": {digest: "md5:00", sent: "secret", bytesPerResponse: 6, want: oci.ErrDigestInvalid},
	} {
		runWithMirror(t, name, func(m *loneMirror) {
			m.statuses[blob.String()] = http.StatusNotFound
			if row.sent != "" {
				m.sendBlob(row.sent, row.bytesPerResponse)
			}
			job := &fetchJob{fetchRequest: fetchRequest{Repo: mirroredRepo, Name: "app", Digest: row.digest, Size: 6}, progress: newProgress()}

			err := m.verifyBlob(m.t.Context(), job)
			if recorded := m.provenance.ListRecorded(blob); !errors.Is(err, row.want) || slices.Contains(recorded, mirroredRepo) != (row.want == nil) {
				m.t.Errorf("the verification returns %v, and records %q; want %v, and a record only after a success", err, recorded, row.want)
			}
		})
	}
}
