package mirror

import (
	"errors"
	"net/http"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/node/network"
)

func TestOnlyRepeatedRefusalsWithdraw(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		s, err := registrytest.StartOn(network.New(simnet.Of(t)), registrytest.Plain, "127.0.0.1")
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		r, err := upstream.New(upstream.Config{Network: network.New(simnet.Of(t)), URL: s.URL})
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		failure := func(f registrytest.Fault) error {
			s.Break(f)
			_, err := r.Head(t.Context(), "app", "v")
			return err
		}
		s.Block("app", s.Image("app", "amd64", nil, "v").Digest)
		results := map[rune]error{
			'r': failure(registrytest.Fault{Status: http.StatusForbidden}),
			'f': failure(registrytest.Fault{Status: http.StatusForbidden, WebPage: true}),
			'b': failure(registrytest.Fault{}),
			'd': errors.New("down"), 'n': oci.ErrManifestUnknown, 'o': nil,
		}
		// Each letter is a result, and each dot is 13 hours without a request.
		for history, want := range map[string]bool{
			"r.r.r":       true,
			"r.r.rd....d": true,
			"r.rdr.r":     true,
			"r.r":         false,
			"r....r":      false,
			"rrr....":     false,
			"r..rrrr":     false,
			"r.d.d.d.d":   false,
			"rd..rd..r":   false,
			"f.f.f.f":     false,
			"r.f.f.r":     false,
			"b.b.b.b":     false,
			"r.rbr.r":     false,
			"r.r.ro":      false,
			"r.rnr.r":     false,
		} {
			state, now := refusal{}, time.Unix(1e9, 0)
			for _, event := range history {
				if event == '.' {
					now = now.Add(13 * time.Hour)
				} else {
					state = state.withResult(results[event], now, defaultBackoff)
				}
			}
			if got := state.exceedsGracePeriod(defaultGracePeriod); got != want {
				t.Errorf("%s: withdrawn is %v", history, got)
			}
		}
	})
}

// answerByAccount makes the upstream answer with one status if a request has credentials, and with another if not.
func (m *loneMirror) answerByAccount(image digest.Digest, account, anonymous int) {
	m.setHandler(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Docker-Distribution-Api-Version", "registry/2.0")
		w.Header().Set("Docker-Content-Digest", image.String())
		w.Header().Set("Content-Type", oci.TypeImage)
		w.Header().Set("Content-Length", "1")
		w.Header().Set("WWW-Authenticate", `Basic realm="test"`)
		if r.Header.Get("Authorization") != "" {
			w.WriteHeader(account)
		} else {
			w.WriteHeader(anonymous)
		}
	})
}

func TestCopiesOfAPrivateRepositoryAreRefusedAfterTheGracePeriod(t *testing.T) {
	t.Parallel()
	const grace = 24 * time.Second
	var (
		allow = func(m *loneMirror, image digest.Digest) {
			m.answerByAccount(image, http.StatusOK, http.StatusUnauthorized)
		}
		refuse = func(m *loneMirror, image digest.Digest) {
			m.answerByAccount(image, http.StatusForbidden, http.StatusUnauthorized)
		}
		fail = func(m *loneMirror, image digest.Digest) {
			m.answerByAccount(image, http.StatusBadRequest, http.StatusUnauthorized)
		}
		open     = func(m *loneMirror, image digest.Digest) { m.answerByAccount(image, http.StatusOK, http.StatusOK) }
		hide     = func(m *loneMirror, image digest.Digest) { m.answerByAccount(image, http.StatusOK, http.StatusNotFound) }
		relogin  = func(m *loneMirror, _ digest.Digest) { m.setUpstream(admin.Upstream{Username: "new"}) }
		offline  = func(m *loneMirror, _ digest.Digest) { m.setUpstream(admin.Upstream{Username: "mesh", Offline: true}) }
		handOver = func(m *loneMirror, _ digest.Digest) { // a new coordinator knows nothing of the refusals
			m.clients.close()
			m.clients.mu.Lock()
			defer m.clients.mu.Unlock()
			clear(m.clients.byFolder)
		}
		wait = func(*loneMirror, digest.Digest) {}
	)
	// Each phase lasts two thirds of the grace period, and the first refusal is in the second phase.
	type phases = []func(*loneMirror, digest.Digest)

	for name, row := range map[string]struct {
		phases phases
		isSite bool
		want   string // for each phase, whether a pull at its end is served or refused
	}{
		"a private repository":      {phases: phases{allow, refuse, wait}, want: "ssr"},
		"a hidden repository":       {phases: phases{hide, refuse, wait}, want: "ssr"},
		"a public repository":       {phases: phases{open, refuse, wait}, want: "sss"},
		"never seen to be private":  {phases: phases{refuse, wait, wait}, want: "sss"},
		"a site's centre":           {phases: phases{allow, refuse, wait}, isSite: true, want: "sss"},
		"an outage":                 {phases: phases{allow, refuse, fail}, want: "sss"},
		"an outage after the grace": {phases: phases{allow, refuse, wait, fail}, want: "ssrr"},
		"access returns":            {phases: phases{allow, refuse, wait, allow, refuse}, want: "ssrss"},
		"another account":           {phases: phases{allow, refuse, wait, relogin}, want: "ssrs"},
		"the upstream is offline":   {phases: phases{allow, refuse, wait, offline}, want: "ssrs"},
		"a new coordinator":         {phases: phases{allow, refuse, handOver, handOver}, want: "ssrr"},
	} {
		runWithMirror(t, name, func(m *loneMirror) {
			m.Withdrawn = grace
			m.Pause = grace / 100
			repo := mirroredRepo
			m.setUpstream(admin.Upstream{Username: "mesh"})
			if row.isSite {
				repo = "app"
				m.becomeSite()
			}
			image := m.cache(repo, "a")

			var got string
			for _, begin := range row.phases {
				begin(m, image)
				var err error
				for end := time.Now().Add(grace * 2 / 3); time.Now().Before(end); time.Sleep(grace / 20) {
					_, _, err = m.Manifest(m.t.Context(), repo, oci.Reference{Digest: image})
				}
				if _, blobErr := m.Blob(m.t.Context(), repo, digest.FromString("a")); errors.Is(blobErr, oci.ErrDenied) != errors.Is(err, oci.ErrDenied) {
					m.t.Errorf("a pull of the manifest returns %v, but one of its blob %v; want the same", err, blobErr)
				}
				time.Sleep(grace / 20) // simulated, so the check has ended by then
				got += map[bool]string{false: "s", true: "r"}[errors.Is(err, oci.ErrDenied)]
			}
			if got != row.want {
				m.t.Errorf("the pulls were %q; want %q", got, row.want)
			}
		})
	}
}
