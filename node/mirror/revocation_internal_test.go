package mirror

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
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
			'd': errors.New("down"), 'n': oci.ErrManifestUnknown, 'l': oci.ErrBlobUnknown, 'o': nil,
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
			"r.rlr.r":     false,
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
		handOverInOutage = func(m *loneMirror, image digest.Digest) {
			fail(m, image)
			handOver(m, image)
		}
		isolate = func(m *loneMirror, _ digest.Digest) { m.noEgressNodes.Put(m.ID, struct{}{}, time.Hour) }
		forget  = func(m *loneMirror, _ digest.Digest) { m.accessStates.Remove(mirroredRepo) }
		wait    = func(*loneMirror, digest.Digest) {}
	)
	// Each phase lasts two thirds of the grace period, and the first refusal is in the second phase.
	type phases = []func(*loneMirror, digest.Digest)

	for name, row := range map[string]struct {
		phases         phases
		isSite         bool
		pullsOnlyBlobs bool   // after the first phase
		want           string // for each phase, whether a pull at its end is served, served with a warning, or refused
	}{
		"a private repository":      {phases: phases{allow, refuse, wait}, want: "swr"},
		"pulls of blobs":            {phases: phases{allow, refuse, wait}, pullsOnlyBlobs: true, want: "swr"},
		"a hidden repository":       {phases: phases{hide, refuse, wait}, want: "swr"},
		"a public repository":       {phases: phases{open, refuse, wait}, want: "sss"},
		"never seen to be private":  {phases: phases{refuse, wait, wait}, want: "sss"},
		"a site's centre":           {phases: phases{allow, refuse, wait}, isSite: true, want: "sss"},
		"only an outage":            {phases: phases{allow, fail}, want: "ss"},
		"an outage":                 {phases: phases{allow, refuse, fail}, want: "sww"},
		"an outage after the grace": {phases: phases{allow, refuse, wait, fail}, want: "swrr"},
		"access returns":            {phases: phases{allow, refuse, wait, allow, refuse}, want: "swrsw"},
		"another account":           {phases: phases{allow, refuse, wait, relogin}, want: "swrw"},
		"the upstream is offline":   {phases: phases{allow, refuse, wait, offline}, want: "swrs"},
		"no coordinator":            {phases: phases{allow, refuse, wait, isolate}, want: "swrr"},
		"a new coordinator":         {phases: phases{allow, refuse, handOver, forget, handOver}, want: "swrrr"},
		"one that is not refused":   {phases: phases{allow, refuse, wait, handOverInOutage}, want: "swrw"},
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
			for phase, begin := range row.phases {
				begin(m, image)
				var err error
				for end := time.Now().Add(grace * 2 / 3); time.Now().Before(end); time.Sleep(grace / 20) {
					if row.pullsOnlyBlobs && phase > 0 {
						_, err = m.Blob(m.t.Context(), repo, digest.FromString("a"))
					} else {
						_, _, err = m.Manifest(m.t.Context(), repo, oci.Reference{Digest: image})
					}
				}
				time.Sleep(grace / 20) // simulated, so the check has ended by then
				switch {
				case errors.Is(err, oci.ErrDenied):
					got += "r"
				case strings.Contains(m.AccountProblem(), "private repositories"):
					got += "w"
				default:
					got += "s"
				}
			}
			if got != row.want {
				m.t.Errorf("the pulls were %q; want %q", got, row.want)
			}
		})
	}
}

func TestPullsCauseOneAccessCheckAndOnlyAtAnUpstreamThatCanWithdraw(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		upstream  admin.Upstream
		pullsBlob bool
		isChecked bool
	}{
		"a manifest": {upstream: admin.Upstream{Username: "mesh"}, isChecked: true},
		"a blob":     {upstream: admin.Upstream{Username: "mesh"}, pullsBlob: true, isChecked: true},
		"no account": {},
		"offline":    {upstream: admin.Upstream{Username: "mesh", Offline: true}},
	} {
		runWithMirror(t, name, func(m *loneMirror) {
			m.setUpstream(row.upstream)
			image := m.cache(mirroredRepo, "a")
			blob := digest.FromString("a")
			requests := make(chan string, 100)
			m.setHandler(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path != "/v2/" {
					requests <- r.Method + " " + r.URL.Path
					w.WriteHeader(http.StatusBadRequest)
				}
			})

			var err error
			want := "HEAD /v2/app/manifests/" + image.String()
			for range 3 {
				if row.pullsBlob {
					want = "HEAD /v2/app/blobs/" + blob.String()
					_, err = m.Blob(m.t.Context(), mirroredRepo, blob)
				} else {
					_, _, err = m.Manifest(m.t.Context(), mirroredRepo, oci.Reference{Digest: image})
				}
				m.check(err)
				time.Sleep(10 * time.Second) // simulated, so the check has ended by then
			}

			heads := 0
			for len(requests) > 0 {
				if request := <-requests; request == want {
					heads++
				} else if strings.HasPrefix(request, "HEAD") {
					m.t.Errorf("the upstream got %s; want only %s", request, want)
				}
			}
			if heads > 1 || (heads == 1) != row.isChecked {
				m.t.Errorf("three pulls caused %d access checks; want one: %t, or else none", heads, row.isChecked)
			}
		})
	}
}

func TestARepositoryIsPrivateOnlyIfJustTheAccountCanReadIt(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "probes", func(m *loneMirror) {
		m.setUpstream(admin.Upstream{Username: "mesh"})
		image := digest.FromString("image")
		for _, row := range []struct {
			account, anonymous int
			want               visibility
		}{
			{account: http.StatusOK, anonymous: http.StatusOK, want: visibilityPublic},
			{account: http.StatusOK, anonymous: http.StatusUnauthorized, want: visibilityPrivate},
			{account: http.StatusOK, anonymous: http.StatusBadRequest, want: visibilityUnknown},
			{account: http.StatusBadRequest, anonymous: http.StatusUnauthorized, want: visibilityUnknown},
		} {
			m.answerByAccount(image, row.account, row.anonymous)
			if got := m.clientOf(mirroredRepo).probeVisibility(m.t.Context(), "app", image); got != row.want {
				m.t.Errorf("the visibility is %d; want %+v", got, row)
			}
		}
	})
}

func TestANewCoordinatorWithdrawsCopiesWithItsFirstRefusal(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "inherited", func(m *loneMirror) {
		m.setUpstream(admin.Upstream{Username: "mesh"})
		image := digest.FromString("image")
		m.answerByAccount(image, http.StatusBadRequest, http.StatusUnauthorized)
		o := m.clientOf(mirroredRepo)
		const publicRepo = "up.example/public"
		o.visibilities.Put(mirroredRepo, visibilityPrivate, time.Hour)
		o.visibilities.Put(publicRepo, visibilityPublic, time.Hour)
		q := lookupRequest{Repo: mirroredRepo, Name: "app", Reference: image.String(), Have: image, Denied: time.Now().Add(-2 * m.Withdrawn)}

		f, err := o.lookupAccess(m.t.Context(), q)
		if err != nil || f.Digest != image || time.Since(f.Denied) < 2*m.Withdrawn {
			m.t.Errorf("during an outage, the check gives %+v, %v; want the copy, with the time of the earlier refusals", f, err)
		}

		m.answerByAccount(image, http.StatusForbidden, http.StatusUnauthorized)
		_, denial := o.registry.Head(m.t.Context(), "app", q.Reference)
		o.trackRefusal(mirroredRepo, denial)
		if !o.isRevoked(mirroredRepo) {
			m.t.Errorf("after the refusal %v, the copies are served; want them withdrawn", denial)
		}

		before, _ := o.refusals.Get(mirroredRepo)
		o.trackRefusal(mirroredRepo, context.Canceled)
		o.trackRefusal(mirroredRepo, denial)
		q.Repo = publicRepo
		o.inheritRefusal(q)
		if all := o.refusals.Values(); len(all) != 1 || all[0] != before {
			m.t.Errorf("a cancellation, a repeated refusal and a public repository leave %+v; want only %+v", all, before)
		}

		m.setUpstream(admin.Upstream{})
		withoutAccount := m.clientOf(mirroredRepo)
		withoutAccount.visibilities.Put(mirroredRepo, visibilityPrivate, time.Hour)
		withoutAccount.trackRefusal(mirroredRepo, denial)
		if all := withoutAccount.refusals.Values(); len(all) > 0 {
			m.t.Errorf("once the account is removed, a refusal leaves %+v; want nothing", all)
		}
	})
}

func TestEachRepositoryGetsItsOwnAccessCheck(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "concurrent", func(m *loneMirror) {
		m.setUpstream(admin.Upstream{Username: "mesh"})
		o := m.clientOf(mirroredRepo)
		blob := digest.FromString("a")
		var heads atomic.Int32
		m.onHead = func() {
			heads.Add(1)
			time.Sleep(staleTimeout / 2) // simulated, so the checks overlap
		}

		var checks sync.WaitGroup
		for _, name := range []string{"app", "tool"} {
			checks.Go(func() {
				q := lookupRequest{Repo: "up.example/" + name, Name: name, Reference: blob.String(), Have: blob, Blob: true}
				if f, err := o.lookupAccess(m.t.Context(), q); err != nil || !f.Denied.IsZero() {
					m.t.Errorf("the check of %s gives %+v, %v; want no refusal", name, f, err)
				}
			})
		}
		checks.Wait()
		time.Sleep(time.Minute) // simulated, so any probe has ended by then

		o.mu.Lock()
		defer o.mu.Unlock()
		if heads.Load() != 2 || o.lastResultAt.IsZero() {
			m.t.Errorf("two checks sent %d requests, and the last result is of %s; want 2, and a time", heads.Load(), o.lastResultAt)
		}
	})
}
