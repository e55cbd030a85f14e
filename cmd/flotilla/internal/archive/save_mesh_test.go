package archive

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/fakes3"
)

func listKindsOfDamage() map[string]requestHook {
	return map[string]requestHook{
		"the body ends early": endBodyInTheMiddle,
		"only its end is served": func(r *http.Request, next transportFunc) (*http.Response, error) {
			if r.Header.Get("Range") == "" {
				return refuse(http.StatusServiceUnavailable, "SlowDownRead")
			}
			return next(r)
		},
		"it is archived": func(*http.Request, transportFunc) (*http.Response, error) {
			return refuse(http.StatusForbidden, "InvalidObjectState")
		},
	}
}

func TestVerifyReplacesAnUnreadableObject(t *testing.T) {
	for name, damage := range listKindsOfDamage() {
		runBucketMesh(t, name, func(_ *testing.T, m *bucketMesh) {
			m.damageUntilWritten("one", damage)
			m.mustSave(withVerify)
			m.wantProblem("")
			m.evict("one")
			m.check(m.pull("one"))
		})
	}
}

// Until the mesh knows of the fault, it may evict the last good copy.
func TestVerifyReportsBeforeItWaitsForTheServer(t *testing.T) {
	runBucketMesh(t, "torn", func(t *testing.T, m *bucketMesh) {
		m.damageUntilWritten("one", listKindsOfDamage()["the body ends early"])
		var verifier sync.WaitGroup
		verifier.Go(func() { _, _ = m.save(withVerify) })
		defer verifier.Wait()

		time.Sleep(briefOutage) // after which the command warns
		if must(m.BucketBlobs(t.Context()))[0].Fault == "" {
			t.Errorf("the mesh knows of no fault after %v", briefOutage)
		}
	})
}

func TestVerifyFailsForWrongBytesWithoutACopy(t *testing.T) {
	runBucketMesh(t, "evicted", func(t *testing.T, m *bucketMesh) {
		m.evict("one")
		server := m.servers[oldServer]
		server.Lock()
		server.Objects["a/"+blobName(digestOf("one"))].Body[0]++
		server.Unlock()

		if _, err := m.save(withVerify); err == nil {
			t.Error("the command succeeds, although the only copy is damaged")
		}
	})
}

func TestMeshRemembersWhatAnyReaderFinds(t *testing.T) {
	for reader, read := range map[string]func(*bucketMesh){
		"pull":   func(m *bucketMesh) { _ = m.pull("one") },
		"verify": func(m *bucketMesh) { _, _ = m.save(withVerify) },
		"repair": func(m *bucketMesh) { m.check(m.apply("a", oldServer, "[]", 0)) },
		"backup": func(m *bucketMesh) { _, _ = io.Copy(io.Discard, must(m.BackupUnconfirmed(m.t.Context(), true, nil))) },
	} {
		for name, damage := range listKindsOfDamage() {
			if reader != "pull" && name != "the body ends early" {
				continue
			}
			runBucketMesh(t, reader+": "+name, func(t *testing.T, m *bucketMesh) {
				m.evict("one")
				m.damageUntilWritten("one", damage)
				read(m)
				m.await("the record of the fault", func() bool { return must(m.BucketBlobs(t.Context()))[0].Fault != "" })

				m.restart()
				m.mustSave()
				m.wantProblem(admin.ShortDigest(digestOf("one")))
				if images := must(m.BrokenImages(t.Context(), "")).Images; len(images) != 1 || images[0].Lost > 0 {
					t.Errorf("broken lists %+v, want one unavailable image", images)
				}

				m.push("one")
				if !must(m.PollBucket(t.Context(), admin.BucketSaverReady)).IsSaveDue {
					t.Error("no save is due, although a push has brought a good copy")
				}
				if saved := m.mustSave(); saved.NewBlobs != 1 {
					t.Errorf("the save has written %d objects, want the damaged one", saved.NewBlobs)
				}
				m.wantProblem("")
			})
		}
	}
}

func TestPassingFaultsCondemnNoObject(t *testing.T) {
	for name, isRefused := range map[string]func(*http.Request) bool{
		"an outage":  func(*http.Request) bool { return true },
		"throttling": func(r *http.Request) bool { return strings.Contains(r.URL.Path, "/blobs/") },
	} {
		runBucketMesh(t, name, func(t *testing.T, m *bucketMesh) {
			m.evict("one")
			m.setHook(func(r *http.Request, next transportFunc) (*http.Response, error) {
				if isRefused(r) {
					return refuse(http.StatusServiceUnavailable, "SlowDown")
				}
				return next(r)
			})
			wantError(t, m.pull("one"), "503")
			_, err := m.save(withVerify)
			wantError(t, err, "SlowDown")

			m.hook.Store(nil)
			m.await("the recovery", func() bool { return m.readProblems() == "" })
			if usage := must(m.BucketStatus(t.Context())).BucketUsage; usage.OnlyBytes != layerSize || m.isOnDisk("one") {
				t.Errorf("the usage is %+v, want the layer only in the bucket", usage)
			}
			m.check(m.pull("one"))
		})
	}
}

func answerWithRule(rule string) requestHook {
	return answerForRules(http.StatusOK, "<LifecycleConfiguration><Rule>"+rule+"</Rule></LifecycleConfiguration>")
}

func answerForRules(status int, body string) requestHook {
	return func(r *http.Request, next transportFunc) (*http.Response, error) {
		if !r.URL.Query().Has("lifecycle") {
			return next(r)
		}
		w := httptest.NewRecorder()
		w.WriteHeader(status)
		fmt.Fprint(w, body)
		return w.Result(), nil
	}
}

func answerWithHeader(name, value string) requestHook {
	return func(r *http.Request, next transportFunc) (*http.Response, error) {
		resp, err := next(r)
		if strings.Contains(r.URL.Path, "/blobs/") {
			resp.Header.Set(name, value)
		}
		return resp, err
	}
}

const expiringRule = "<Status>Enabled</Status><Expiration><Days>30</Days></Expiration>"

func TestLifecycleRuleCallsTheLayersBack(t *testing.T) {
	for name, hook := range map[string]requestHook{
		"Amazon's header": answerWithHeader("x-amz-expiration", `expiry-date="Fri, 23 Dec 2050 00:00:00 GMT", rule-id="r"`),
		"Google's header": answerWithHeader("x-goog-expiration", "Fri, 23 Dec 2050 00:00:00 GMT"),
		"no header":       answerWithRule(expiringRule),
	} {
		runBucketMesh(t, name, func(_ *testing.T, m *bucketMesh) {
			m.evict("one")
			m.setHook(hook)
			m.mustSave()
			m.wantProblem("lifecycle rule")
			m.await("the layer's return", func() bool { return m.isOnDisk("one") })

			m.restart()
			if name == "no header" { // as for a key that may not read the rules
				m.setHook(answerForRules(http.StatusForbidden, "<Error><Code>AccessDenied</Code></Error>"))
			}
			m.mustSave()
			m.wantProblem("lifecycle rule")

			m.setHook(answerWithRule("<Status>Disabled</Status>"))
			m.mustSave()
			m.evict("one")
			m.wantProblem("")
		})
	}
}

func TestRuleCountsWhileObjectsKeepItsExpiry(t *testing.T) {
	runBucketMesh(t, "SeaweedFS", func(t *testing.T, m *bucketMesh) {
		m.push("two")
		m.mustSave()
		var written sync.Map
		setRule := func(rule string) {
			m.setHook(func(r *http.Request, next transportFunc) (*http.Response, error) {
				if r.Method == http.MethodPut {
					written.Store(strings.TrimPrefix(r.URL.Path, "/bucket/a/"), true)
					time.Sleep(2 * time.Second)
				}
				switch {
				case !r.URL.Query().Has("lifecycle"):
					return answerWithHeader("Server", "SeaweedFS 4.18")(r, next)
				case rule == "":
					return refuse(http.StatusNotFound, "NoSuchLifecycleConfiguration")
				}
				return answerWithRule(rule)(r, next)
			})
		}

		for _, rule := range []string{expiringRule, expiringRule + "<Prefix>logs/</Prefix>"} {
			setRule(rule)
			m.mustSave()
			m.wantProblem("lifecycle rule")
		}

		setRule("")
		snapshotsBefore := len(must(listSnapshots(t.Context(), openBucket("a", m.servers[oldServer].send))))
		m.mustSave(func(o *SaveOptions) { o.Interval = time.Second })
		if added := len(must(listSnapshots(t.Context(), openBucket("a", m.servers[oldServer].send)))) - snapshotsBefore; added < 2 {
			t.Errorf("the save has added %d snapshots, want another one for each interval of the rewriting", added)
		}
		for _, name := range []string{markerFile, blobName(digestOf("one")), blobName(digestOf("two"))} {
			if _, isWritten := written.Load(name); !isWritten {
				t.Errorf("%s was not written again, so it keeps the expiry of the removed rule", name)
			}
		}

		m.hook.Store(nil)
		m.mustSave()
		m.evict("one", "two")
		m.check(errors.Join(m.pull("one"), m.pull("two")))
		m.wantProblem("")
	})
}

func TestMoveToACopy(t *testing.T) {
	for name, to := range map[string]struct{ folder, server string }{"another folder": {"b", oldServer}, "another server": {"a", newServer}} {
		runBucketMesh(t, name, func(t *testing.T, m *bucketMesh) {
			m.copyFolder(to.folder, to.server)
			m.push("two")
			m.mustSave()
			m.evict("one", "two")
			wantError(t, m.apply(to.folder, to.server, "[default]", 0), "lacks 1 of the mesh's 2 saved blobs (98 KiB), of which 1 is on no disk")

			m.copyFolder(to.folder, to.server)
			m.setHook(func(r *http.Request, next transportFunc) (*http.Response, error) {
				if strings.HasPrefix(r.URL.String(), oldServer+"/bucket/a/") {
					return nil, errCut
				}
				return next(r)
			})
			m.check(m.apply(to.folder, to.server, "[default]", 0))
			m.check(errors.Join(m.pull("one"), m.pull("two")))
			if saved := m.mustSave(withPruning); saved.NewBlobs > 0 || saved.Pruned.Snapshots != 2 {
				t.Errorf("the first save at the new place is %+v, want no new blob and two pruned snapshots", saved)
			}
			m.wantProblem("")
		})
	}

	runBucketMesh(t, "an accepted loss, and the way back", func(t *testing.T, m *bucketMesh) {
		m.push("two")
		m.mustSave()
		m.evict("one", "two")
		wantError(t, m.apply("b", newServer, "[default]", 1), "--accept-missing 2")
		m.check(m.apply("b", newServer, "[default]", 2))
		if images := must(m.BrokenImages(t.Context(), "")).Images; len(images) != 2 {
			t.Errorf("broken lists %+v, want both images", images)
		}

		m.check(m.apply("a", oldServer, "[default]", 0))
		m.mustSave()
		m.check(errors.Join(m.pull("one"), m.pull("two")))
	})

	runBucketMesh(t, "a save during the comparison", func(t *testing.T, m *bucketMesh) {
		m.copyFolder("a", newServer)
		m.push("two")
		m.setHook(func(r *http.Request, next transportFunc) (*http.Response, error) {
			if r.URL.Query().Has("prefix") {
				m.hook.Store(nil)
				must(m.save())
			}
			return next(r)
		})
		wantError(t, m.apply("a", newServer, "[default]", 0), "lacks 1 of the mesh's 2")
		m.mustSave()
	})
}

// limitBucket refuses the writes that would take oldServer beyond quota bytes, and calls onDelete after each deletion.
func (m *bucketMesh) limitBucket(quota int64, onDelete func()) {
	server := m.servers[oldServer]
	m.setHook(func(r *http.Request, next transportFunc) (*http.Response, error) {
		used := r.ContentLength
		server.Lock()
		for _, object := range server.Objects {
			used += int64(len(object.Body))
		}
		server.Unlock()

		if r.Method == http.MethodPut && used > quota {
			return refuse(http.StatusBadRequest, "XMinioAdminBucketQuotaExceeded")
		}
		if r.Method == http.MethodDelete {
			defer onDelete()
		}
		return next(r)
	})
}

func TestFullBucketIsFreedByThePrintedRemedy(t *testing.T) {
	for name, quota := range map[string]int64{"no room for a layer": 3.5 * layerSize, "no room for the lock": 2.5 * layerSize} {
		runBucketMesh(t, name, func(t *testing.T, m *bucketMesh) {
			m.push("old")
			m.push("older")
			m.mustSave()
			m.evict("one")
			m.limitBucket(quota, func() {
				snapshot := must(OpenSnapshot(t.Context(), openBucket("a", m.servers[oldServer].send), ""))
				couldWrite := quota > 3*layerSize
				if !slices.Contains(snapshot.blobs, digestOf("one")) || (couldWrite && !snapshot.Summary.IsComplete()) {
					t.Errorf("after a deletion, the newest snapshot does not restore: %+v", snapshot.Summary)
				}
			})
			m.push("new")
			m.purge("old")
			m.purge("older")

			saved, err := m.save()
			if err == nil || saved.Pruned.Blobs > 0 {
				t.Fatalf("a save that keeps young snapshots got %v and pruned %+v, want a refusal and nothing", err, saved.Pruned)
			}
			m.wantProblem("the bucket is full")

			if saved := m.mustSave(withPruning); saved.Pruned.Blobs != 2 || saved.NewBlobs != 1 {
				t.Errorf("the remedy gave %+v, want two pruned blobs and a new one", saved)
			}
			m.evict("one", "new")
			m.check(errors.Join(m.pull("one"), m.pull("new")))
			m.wantProblem("")
		})
	}
}

func TestFullBucketKeepsWhatMustStay(t *testing.T) {
	runBucketMesh(t, "a young snapshot", func(t *testing.T, m *bucketMesh) {
		time.Sleep(10 * time.Second)
		m.mustSave()
		m.purge("one")
		m.limitBucket(0, func() {})
		saved, _ := m.save(func(o *SaveOptions) { o.KeepFor = 5 * time.Second })
		if want := (Pruned{Snapshots: 1}); saved.Pruned != want {
			t.Errorf("the save has pruned %+v, want %+v", saved.Pruned, want)
		}
	})
	runBucketMesh(t, "beside a clone", func(t *testing.T, m *bucketMesh) {
		m.addObject("snapshots/19990101T000000Z/" + infoFile)
		m.purge("one")
		m.limitBucket(0, func() { t.Error("an object was deleted") })
		_, err := m.save(withPruning)
		wantError(t, err, "the bucket is full")
	})
	runBucketMesh(t, "beside a running save", func(t *testing.T, m *bucketMesh) {
		m.addObject("locks/other.1")
		m.purge("one")
		m.limitBucket(0, func() { t.Error("an object was deleted") })
		_, err := m.save(withPruning)
		wantError(t, err, "the bucket is full")
	})
	runBucketMesh(t, "no other save begins meanwhile", func(t *testing.T, m *bucketMesh) {
		m.purge("one")
		var beginErr error
		m.limitBucket(0, func() {
			_, beginErr = m.BeginBucketSave(t.Context(), admin.BucketSaveStart{URL: "s3://bucket/a", Snapshot: "s"})
		})
		_, _ = m.save(withPruning)
		wantError(t, beginErr, "another command is freeing")
	})
}

func (m *bucketMesh) addObject(name string) {
	server := m.servers[oldServer]
	server.Lock()
	defer server.Unlock()
	server.Objects["a/"+name] = fakes3.Object{Modified: time.Now()}
}

func TestUpkeepStopsNoSave(t *testing.T) {
	runBucketMesh(t, "verification", func(t *testing.T, m *bucketMesh) {
		m.push("two")
		otherErr := errors.New("the object was not read")
		m.setHook(func(r *http.Request, next transportFunc) (*http.Response, error) {
			if isRequestFor(r, http.MethodGet, "one") {
				m.hook.Store(nil)
				must(m.PollBucket(t.Context(), admin.BucketSaverReady))
				_, otherErr = m.save(func(o *SaveOptions) { o.Interval = time.Minute })
			}
			return next(r)
		})
		m.mustSave(withVerify, func(o *SaveOptions) { o.IsSingle = true })
		m.check(otherErr)
		if interval := must(m.BucketStatus(t.Context())).IntervalSeconds; interval != 60 {
			t.Errorf("the interval is %d s, want the watcher's 60", interval)
		}
	})

	runBucketMesh(t, "pruning", func(t *testing.T, m *bucketMesh) {
		const objects = 250
		for i := range objects {
			m.addObject(blobName(digest.FromString(fmt.Sprint(i))))
		}
		var hasPushed atomic.Bool
		m.setHook(func(r *http.Request, next transportFunc) (*http.Response, error) {
			if r.Method == http.MethodDelete && strings.Contains(r.URL.Path, "/blobs/") {
				time.Sleep(60 * time.Millisecond)
				if !hasPushed.Swap(true) {
					m.push("two")
				}
			}
			return next(r)
		})

		began := time.Now()
		saved := m.mustSave(withPruning, func(o *SaveOptions) { o.Interval = 300 * time.Millisecond })
		if rate := float64(saved.Pruned.Blobs) / time.Since(began).Seconds(); saved.Pruned.Blobs != objects || rate < 200 {
			t.Errorf("%d objects were pruned at %.0f a second, want %d at 200 or more", saved.Pruned.Blobs, rate, objects)
		}
		if saved.Blobs != 2 {
			t.Errorf("the last snapshot has %d blobs, want also the one that was pushed meanwhile", saved.Blobs)
		}
	})
}

func TestIdleSaveReadsEverythingOnce(t *testing.T) {
	runBucketMesh(t, "requests", func(t *testing.T, m *bucketMesh) {
		var listings, catalogues atomic.Int64
		m.setHook(func(r *http.Request, next transportFunc) (*http.Response, error) {
			if r.URL.Query().Get("prefix") == "a/blobs/sha256/" {
				listings.Add(1)
			}
			if r.Method == http.MethodGet && strings.HasSuffix(r.URL.Path, metadataFile) {
				catalogues.Add(1)
			}
			return next(r)
		})
		m.mustSave()
		if listings.Load() != 1 || catalogues.Load() != 1 {
			t.Errorf("the save made %d listings and read %d catalogues, want one of each", listings.Load(), catalogues.Load())
		}
	})
}
