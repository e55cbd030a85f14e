package archive

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const noncurrentRule = "<ID>old</ID><Status>Enabled</Status>" +
	"<NoncurrentVersionExpiration><NoncurrentDays>3</NoncurrentDays></NoncurrentVersionExpiration>"

// replaceDownloads answers each request for all of an image's object with body.
func replaceDownloads(image, body string) requestHook {
	return func(r *http.Request, next transportFunc) (*http.Response, error) {
		if isRequestFor(r, http.MethodGet, image) && r.Header.Get("Range") == "" {
			return serveObject(body)(r)
		}
		return next(r)
	}
}

func (m *bucketMesh) readStatus() admin.BucketStatus { return must(m.BucketStatus(m.t.Context())) }

func (m *bucketMesh) wantSoundObject(image string) {
	m.t.Helper()
	server := m.servers[oldServer]
	server.Lock()
	defer server.Unlock()
	if body := server.Objects["a/"+blobName(digestOf(image))].Body; string(body) != layerOf(image) {
		m.t.Fatalf("the object of %s has %d bytes, want the layer", image, len(body))
	}
}

func (m *bucketMesh) openNewestSnapshot() *Snapshot {
	return must(OpenSnapshot(m.t.Context(), m.openStore(m.readStatus().Bucket, time.Second), ""))
}

func TestWrongBytesDeleteNoObject(t *testing.T) {
	for name, body := range map[string]string{"changed": layerOf("eno"), "a page": "access to this site is blocked", "empty": ""} {
		runBucketMesh(t, name, func(t *testing.T, m *bucketMesh) {
			m.evict("one")
			m.setHook(replaceDownloads("one", body))
			_ = m.pull("one")
			m.await("a problem", func() bool { return m.readProblems() != "" })

			_, _ = m.save(withPruning)
			m.wantSoundObject("one")
			_, err := m.save(withVerify, withPruning)
			m.wantSoundObject("one")
			if err == nil || m.openNewestSnapshot().isWhole() {
				t.Errorf("--verify gives %v, want an error and a snapshot that is not whole", err)
			}
			m.await("a problem after the saves", func() bool { return m.readProblems() != "" })

			damaged := m.openNewestSnapshot().Name
			m.hook.Store(nil)
			m.mustSave()
			m.await("the recovery", func() bool { return m.readProblems() == "" })
			m.check(m.pull("one"))
			if !must(OpenSnapshot(t.Context(), m.openStore(m.readStatus().Bucket, time.Second), damaged)).isWhole() {
				t.Error("the snapshot is not whole, although its object is sound again")
			}
		})
	}

	runBucketMesh(t, "the listing has a wrong size too", func(_ *testing.T, m *bucketMesh) {
		m.evict("one")
		m.mustSave()
		m.setHook(func(r *http.Request, next transportFunc) (*http.Response, error) {
			resp, err := replaceDownloads("one", "a page")(r, next)
			if r.URL.Query().Has("prefix") {
				resp.Body = io.NopCloser(bytes.NewReader(bytes.ReplaceAll(must(io.ReadAll(resp.Body)), []byte("<Size>100000<"), []byte("<Size>6<"))))
			}
			return resp, err
		})
		dir := must(lockDirectory(m.t.Context(), m.openStore(m.readStatus().Bucket, time.Second), directoryClaim{marker: directoryMarker{bucketFormat, m.readStatus().Mesh}}))
		must(dir.Prune(m.t.Context(), 1))
		m.check(dir.Unlock(m.t.Context()))
		m.wantSoundObject("one")
	})

	runBucketMesh(t, "an empty body while objects are written again", func(t *testing.T, m *bucketMesh) {
		m.setHook(replaceDownloads("one", ""))
		store := m.openStore(m.readStatus().Bucket, time.Second)
		mesh := &scriptedMesh{}
		s := saver{saveRun: &saveRun{store: store, isReported: map[digest.Digest]bool{}}}
		s.Mesh = mesh
		wantError(t, s.rewriteObject(t.Context(), digestOf("one")), "cannot be written again")
		if len(mesh.steps) != 1 || mesh.steps[0].Unreadable[digestOf("one")] == "" {
			t.Errorf("the mesh hears %+v, want the fault of the object", mesh.steps)
		}
		m.wantSoundObject("one")
	})
}

func TestLaggingListingDeletesNoSnapshot(t *testing.T) {
	m := newSavingMesh(t)
	first := must(m.save("a")).Snapshot
	lagging := &oddStore{Store: m.store, edit: func(file *storedFile) { file.name = strings.TrimSuffix(file.name, infoFile) }}
	dir := must(lockDirectory(t.Context(), lagging, directoryClaim{marker: directoryMarker{bucketFormat, "mesh"}}))
	must(0, dir.Unlock(t.Context()))
	if _, err := OpenSnapshot(t.Context(), m.store, first); err != nil {
		t.Errorf("after a listing without its %s, the snapshot gives %v, want it unchanged", infoFile, err)
	}
}

func dropLength(methods ...string) requestHook {
	return func(r *http.Request, next transportFunc) (*http.Response, error) {
		resp, err := next(r)
		if strings.Contains(strings.Join(methods, " "), r.Method) {
			resp.Header.Del("Content-Length")
			resp.ContentLength = -1
		}
		return resp, err
	}
}

func TestMissingSizeProvesNothing(t *testing.T) {
	runBucketMesh(t, "chunked downloads", func(_ *testing.T, m *bucketMesh) {
		m.evict("one")
		m.setHook(dropLength(http.MethodGet))
		m.check(m.pull("one"))
		m.mustSave(withVerify)
		m.wantProblem("")
		m.check(m.openNewestSnapshot().WriteArchive(m.t.Context(), io.Discard))
	})

	runBucketMesh(t, "no response has a size", func(t *testing.T, m *bucketMesh) {
		m.evict("one")
		m.setHook(dropLength(http.MethodGet, http.MethodHead))
		wantError(t, m.pull("one"), "503")
		m.await("the cause", func() bool { return strings.Contains(m.readProblems(), "Content-Length") })
		wantError(t, m.openNewestSnapshot().WriteArchive(t.Context(), io.Discard), "Content-Length")
		if status := m.readStatus(); status.SavedBlobs != 1 {
			t.Errorf("the usage is %+v, want the blob to keep its mark", status.BucketUsage)
		}
	})
}

func TestShortBodyWithoutALengthIsResumed(t *testing.T) {
	withFakeS3(t, func(t *testing.T, _ *fakeS3) {
		store := openBucket("", serveObject("layer", func(r *http.Response) {
			if r.Body = io.NopCloser(io.LimitReader(r.Body, 2)); r.StatusCode == http.StatusPartialContent {
				r.Header.Del("Content-Length")
			}
		}))
		if text, err := readFile(t.Context(), store, "name"); string(text) != "layer" || err != nil {
			t.Errorf("responses of two bytes give %q and %v, want the whole object", text, err)
		}
	})
}

func TestLossIsFollowedUp(t *testing.T) {
	runBucketMesh(t, "the server returns to an earlier state", func(t *testing.T, m *bucketMesh) {
		m.push("new")
		m.mustSave()
		m.setHook(func(r *http.Request, next transportFunc) (*http.Response, error) {
			if isRequestFor(r, http.MethodGet, "one") {
				return refuse(http.StatusNotFound, "NoSuchKey")
			}
			return next(r)
		})
		m.evict("new") // the node tries to evict the other layer too
		m.await("the end of the mark", func() bool { return m.readStatus().SavedBlobs == 1 })

		m.restart()
		m.wantProblem("no save has checked the others")
		if health := must(m.Status(t.Context())).Health; health == "ok" || !m.readStatus().IsSaveDue {
			t.Errorf("after a loss the health is %q, want a problem and a save that is due", health)
		}
		m.hook.Store(nil)
		m.mustSave()
		m.wantProblem("")
	})

	runBucketMesh(t, "an object is missing for a moment", func(t *testing.T, m *bucketMesh) {
		m.evict("one")
		m.damageUntilWritten("one", func(*http.Request, transportFunc) (*http.Response, error) {
			return refuse(http.StatusNotFound, "NoSuchKey")
		})
		_ = m.pull("one")
		m.await("the record of the loss", func() bool { return m.readStatus().LostBlobs == 1 })
		m.hook.Store(nil)

		m.wantProblem("1 blob is lost: run flotilla bucket save")
		m.mustSave()
		m.check(m.pull("one"))
		m.wantProblem("")
	})
}

func TestThawedObjectIsWrittenAgain(t *testing.T) {
	runBucketMesh(t, "without a copy on a disk", func(t *testing.T, m *bucketMesh) {
		m.evict("one")
		server := m.servers[oldServer]
		key := "a/" + blobName(digestOf("one"))
		server.Lock()
		object := server.Objects[key]
		object.Class = "GLACIER"
		server.Objects[key] = object
		server.Unlock()

		m.damageUntilWritten("one", listKindsOfDamage()["it is archived"])
		m.mustSave()
		m.wantProblem("archive storage class")

		m.hook.Store(nil)
		for _, want := range []int{1, 0} {
			if saved := m.mustSave(); saved.NewBlobs != want {
				t.Errorf("a save after the thaw has written %d objects, want %d", saved.NewBlobs, want)
			}
		}
		m.wantSoundObject("one")
		m.wantProblem("")
	})
}

func (m *bucketMesh) wantRules(want admin.BucketRulesState) {
	m.t.Helper()
	if got := m.readStatus().Rules; got.State != want {
		m.t.Errorf("the lifecycle rules are %+v, want %s", got, want)
	}
}

func TestRuleInGooglesFormCounts(t *testing.T) {
	runBucketMesh(t, "without a header", func(_ *testing.T, m *bucketMesh) {
		m.setHook(answerWithRule("<Action><Delete/></Action><Condition><Age>30</Age></Condition>"))
		m.mustSave()
		m.wantProblem("lifecycle rule")
		m.wantRules(admin.BucketRulesHarmful)
	})
}

func TestRemovedRuleStopsCounting(t *testing.T) {
	for name, row := range map[string]struct {
		answer  requestHook
		rules   admin.BucketRulesState
		problem string
	}{
		"a bare 404":                  {answerForRules(http.StatusNotFound, ""), admin.BucketRulesAbsent, ""},
		"204":                         {answerForRules(http.StatusNoContent, ""), admin.BucketRulesAbsent, ""},
		"another rule is unclear":     {answerWithRule("<ID>other</ID><Shred/>"), admin.BucketRulesUnknown, ""},
		"the rule has become unclear": {answerWithRule("<ID>monthly</ID><Shred/>"), admin.BucketRulesUnknown, "monthly"},
		"the key may not read rules":  {answerForRules(http.StatusForbidden, ""), admin.BucketRulesUnknown, "a key that may read"},
	} {
		runBucketMesh(t, name, func(_ *testing.T, m *bucketMesh) {
			m.setHook(answerWithRule("<ID>monthly</ID>" + expiringRule))
			m.mustSave()
			m.wantProblem("monthly")

			m.setHook(row.answer)
			m.mustSave()
			m.wantProblem(row.problem)
			m.wantRules(row.rules)
		})
	}
}

// Ceph announces the expiry of noncurrent versions for current objects too.
func TestAnnouncedRuleForOldVersionsStopsNothing(t *testing.T) {
	runBucketMesh(t, "Ceph", func(t *testing.T, m *bucketMesh) {
		var isThrottled atomic.Bool
		announce := func(name string) {
			m.setHook(func(r *http.Request, next transportFunc) (*http.Response, error) {
				switch {
				case !r.URL.Query().Has("lifecycle"):
					return answerWithHeader("x-amz-expiration", `expiry-date="Fri, 23 Dec 2050 00:00:00 GMT", rule-id="`+name+`"`)(r, next)
				case isThrottled.Load():
					return refuse(http.StatusServiceUnavailable, "SlowDown")
				}
				return answerWithRule(noncurrentRule)(r, next)
			})
		}

		announce("old")
		m.check(m.apply("a", oldServer, "[default]", 0))
		m.await("the node's finding", func() bool {
			m.check(m.CollectGarbage(t.Context()))
			return m.readProblems() != ""
		})
		if !m.readStatus().HasUncheckedExpiry {
			t.Error("a node has found an expiry before any save, and asks for none")
		}

		m.push("two")
		m.mustSave(func(o *SaveOptions) { o.Warn = func(text string) { t.Errorf("the save warns %q, want nothing", text) } })
		m.evict("one", "two")
		m.wantProblem("")
		m.wantRules(admin.BucketRulesHarmless)
		m.check(errors.Join(m.pull("one"), m.pull("two")))

		isThrottled.Store(true)
		m.mustSave()
		m.wantProblem("")

		isThrottled.Store(false)
		announce("another")
		_ = m.requestLayer(http.MethodHead, "one")
		m.push("three")
		m.mustSave()
		m.wantProblem("lifecycle rule")
	})
}
