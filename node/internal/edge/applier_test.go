package edge

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestAFailingImageHoldsBackOnlyItsGroup(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		a1, b1, c1, a2, b2, c2 := newImage("a1"), newImage("b1"), newImage("c1"), newImage("a2"), newImage("b2", "lost"), newImage("c2")
		for repo, images := range map[string][]testImage{"a": {a1, a2}, "b": {b1, b2}, "c": {c1, c2}} {
			m.place(repo, images...)
		}
		m.blobs.Delete(digest.FromString("lost"))
		m.apply(append(inGroup(a1.as("a:v"), b1.as("b:v")), c1.as("c:v"), c1.as("c:old"))...)

		next := append(inGroup(a2.as("a:v"), b2.as("b:v")), c2.as("c:v"))
		result := m.apply(next...)
		if len(result.Incomplete) != 2 || !strings.Contains(result.Incomplete[0].Message, "atomically with b:v") ||
			len(result.MissingBlobs) != 1 || result.MissingBlobs[0].Digest != digest.FromString("lost") {
			t.Fatalf("result: %+v", result)
		}
		for name, want := range map[string]testImage{"a:v": a1, "b:v": b1, "c:v": c2, "c:old": c1} {
			m.expectTag(name, want)
		}

		m.blobs.Store(digest.FromString("lost"), nil)
		result = m.apply(next...)
		if fmt.Sprint(result.Switched, result.Removed, result.Incomplete) != "[a:v b:v] [c:old] []" {
			t.Fatalf("result: %+v", result)
		}
		a, _ := m.catalog.TagHere("a", "v")
		b, _ := m.catalog.TagHere("b", "v")
		if !a.Set.Equal(b.Set) {
			t.Errorf("the group was switched in two operations, at %s and %s", a.Set, b.Set)
		}

		m.apply(append(inGroup(a2.as("a:fixed"), b2.as("b:v")), c2.as("c:v"))...)
		result = m.apply(append(inGroup(a1.as("a:fixed"), b1.as("b:v")), c2.as("c:v"))...)
		if !strings.Contains(result.Incomplete[0].Message, "immutable") {
			t.Fatalf("result: %+v", result)
		}
		m.expectTag("b:v", b2)
	})
}

func TestATagWaitsForItsPlatformsAndSignatures(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		index, signature := newIndex("app"), newImage("signature")
		sbom := newReferrer("sbom", index.children[1])
		m.place("app", index.children[1], signature)
		m.must(m.storeManifest(t.Context(), "app", index))
		entry, signatureTag := index.as("app:v"), "app:"+oci.ReferrersTag(index.Digest)+".sig"
		entry.Referrers, entry.Platforms = "1", []string{"linux/amd64", "linux/arm64"}
		m.apply(entry, signature.as("app:other"))
		m.expectTag("app:v", testImage{})

		entry.Platforms = entry.Platforms[1:]
		late := newImage("late signature")
		m.must(m.storeManifest(t.Context(), "app", late))
		m.apply(entry, late.as(signatureTag))
		m.expectTag("app:v", testImage{})

		m.must(m.storeManifest(t.Context(), "app", sbom))
		m.apply(entry, signature.as(signatureTag))
		m.expectTag("app:v", testImage{})

		m.place("app", sbom)
		m.apply(entry, signature.as(signatureTag))
		m.expectTag("app:v", index)
		m.expectTag(signatureTag, signature)
		m.expectStored("app", true, sbom, index.children[1])
	})
}

func TestASignedImageThatIsCompleteGetsAnotherTagWithoutTheCentre(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		image := newImage("v2")
		m.place("app", image, newReferrer("signature", image))
		release, stable := image.as("app:v2"), image.as("app:stable")
		release.Referrers, stable.Referrers = "1", "1"
		m.apply(release)
		_, err := m.Apply(t.Context(), m.newList(release, stable), ApplyOptions{})
		m.must(err)
		m.expectTag("app:stable", image)
	})
}

func TestARollbackWaitsForManifestsThatWereDeletedAtTheSite(t *testing.T) {
	v1, v2 := newIndex("v1"), newImage("v2")
	signature := newReferrer("signature", v1)
	for name, deleted := range map[string]testImage{"signature": signature, "platform": v1.children[0]} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				m := newTestMesh(t)
				m.place("app", v1, v2, signature)
				signed := v1.as("app:v")
				signed.Referrers = "1"
				m.apply(signed)
				m.apply(v2.as("app:v"))
				for _, d := range []digest.Digest{v1.Digest, deleted.Digest} {
					_, err := m.catalog.DeleteTagged(t.Context(), "app", d, nil)
					m.must(err)
				}
				m.must(m.storeManifest(t.Context(), "app", v1)) // as a pull by digest does
				for _, want := range []testImage{v2, v1} {
					_, err := m.Apply(t.Context(), m.newList(signed), ApplyOptions{})
					m.must(err)
					m.expectTag("app:v", want)
					m.place("app", deleted)
				}
			})
		})
	}
}

func TestOlderListsAndOtherCentresDowngradeNothing(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		v1, v2 := newImage("v1"), newImage("v2")
		m.place("app", v1)
		first, second := m.newList(v1.as("app:v")), m.newList(v2.as("app:v"), v1.as("app:extra"))
		m.applyList(first, ApplyOptions{})
		m.applyList(second, ApplyOptions{})
		m.place("app", v2) // the older bundle supplies it
		if result := m.applyList(first, ApplyOptions{}); !result.IsOlder {
			t.Fatalf("result: %+v", result)
		}
		m.expectTag("app:v", v2)
		m.applyList(first, ApplyOptions{Scope: "app"})
		m.expectTag("app:v", v2)

		restored := m.newList(append(inGroup(v1.as("app:v"), v1.as("app:grouped")), v1.as("app:new"))...)
		restored.Centre, restored.Index = "centre/2", 1
		if result := m.applyList(restored, ApplyOptions{}); result.Held == "" || len(result.Incomplete) != 2 || result.Incomplete[0].Reason != sitelist.ReasonHeld {
			t.Fatalf("result: %+v", result)
		}
		for name, want := range map[string]testImage{"app:v": v2, "app:extra": v1, "app:new": v1, "app:grouped": {}} {
			m.expectTag(name, want)
		}
		if result := m.applyList(restored, ApplyOptions{AllowOlder: true, DryRun: true}); fmt.Sprint(result.Switched, result.Removed) != "[app:grouped app:v] [app:extra]" {
			t.Fatalf("result: %+v", result)
		}
		m.expectTag("app:v", v2)
		m.applyList(restored, ApplyOptions{AllowOlder: true})
		m.expectTag("app:v", v1)
		m.expectTag("app:extra", testImage{})

		restored.Centre = "centre/3"
		if result := m.applyList(restored, ApplyOptions{}); result.Held != "" {
			t.Errorf("a list that changes no tag is held: %+v", result)
		}
	})
}

func TestAReplacedCentreDowngradesNothing(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		v1, v2 := newImage("v1"), newImage("v2")
		m.place("app", v1, v2)
		m.apply(v1.as("app:v"), v2.as("app:w")) // links the blobs
		poll := func(centre, resumed string, image, want testImage) {
			t.Helper()
			list := m.newList(image.as("app:v"), v2.as("app:w"))
			list.Centre, list.Settings.Resume = centre, sitelist.Resume{Centre: centre, Hash: resumed}
			list.Hash = list.ComputeHash()
			_, err := m.Apply(t.Context(), list, ApplyOptions{})
			m.must(err)
			m.expectTag("app:v", want)
		}
		const earlier, later = "00000000000000000000000000000001", "00000000000000000000000000000002"
		poll("centre/1", earlier, v1, v1)
		poll("centre/2", earlier, v2, v2)
		poll("centre/1", earlier, v1, v2) // it still runs, and its list still has the old release
		poll("centre/1", earlier, v2, v2) // this changes no tag, and must not bring the centre back
		poll("centre/1", earlier, v1, v2)
		poll("centre/1", later, v1, v1) // an administrator returns to it
		poll("centre/1", later, v2, v2)
		poll("centre/2", earlier, v1, v2)
	})
}

func TestAPolledListLeavesTheSitesOwnRepositoriesAlone(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		listed, own := newImage("listed"), newImage("own")
		m.place("app", listed, own)
		m.applyList(m.newList(own.as("app:a"), listed.as("app:b")), ApplyOptions{Scope: "seed"}) // links the blobs
		m.must(m.catalog.SetTags(t.Context(), []metadata.TagTarget{{Repo: "app", Tag: "v", Digest: own.Digest}, {Repo: "app", Tag: "same", Digest: listed.Digest}}))
		m.cfg.CheckFromCentre = func(repo string) error { return oci.ErrDenied.Because("%s is the site's own", repo) }
		result, err := m.Apply(t.Context(), m.newList(listed.as("app:v"), listed.as("app:same"), listed.as("b:1"), listed.as("b:2")), ApplyOptions{})
		if err != nil || len(result.Incomplete) != 4 || result.Incomplete[1].Message != "app is the site's own" {
			t.Fatalf("result: %+v, %v", result, err)
		}
		_, err = m.Apply(t.Context(), m.newList(listed.as("b:1"), listed.as("b:2")), ApplyOptions{})
		m.must(err)
		m.expectTag("app:v", own)
		m.expectTag("app:same", listed)
	})
}

func TestBundlesForOtherPatternsDowngradeNothing(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		v1, v2 := newImage("v1"), newImage("v2")
		m.place("app", v1, v2)
		first, second, third := m.newList(v2.as("app:v")), m.newList(v1.as("app:v")), m.newList(v2.as("app:v"))
		m.applyList(third, ApplyOptions{Scope: "a"})
		m.applyList(first, ApplyOptions{Scope: "b"})
		m.applyList(second, ApplyOptions{Scope: "b"})
		m.expectTag("app:v", v2)

		restored := m.newList(v1.as("app:v"))
		restored.Centre = "centre/2"
		for range 2 {
			if result := m.applyList(restored, ApplyOptions{Scope: "c"}); result.Held == "" {
				t.Fatalf("result: %+v", result)
			}
			m.expectTag("app:v", v2)
		}
		m.applyList(restored, ApplyOptions{Scope: "c", AllowOlder: true})
		m.expectTag("app:v", v1)
	})
}

func TestBundlesAtASiteThatPolls(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		v1, v2 := newImage("v1"), newImage("v2")
		m.place("app", v1, v2)
		poll := func(list sitelist.List, wantComplete bool) {
			t.Helper()
			_, err := m.Apply(t.Context(), list, ApplyOptions{})
			m.must(err)
			if isComplete := m.cfg.Ledger.loadOrLast().Scopes[""].Complete == list.Hash; isComplete != wantComplete {
				t.Fatalf("list %d is complete: %t", list.Index, isComplete)
			}
		}
		seed, polled := m.newList(v1.as("app:v")), m.newList(v1.as("app:v"))
		m.applyList(seed, ApplyOptions{}) // links the blobs
		poll(polled, true)
		if result := m.applyList(seed, ApplyOptions{}); result.IsOlder {
			t.Fatal("a bundle with the site's current list counts as older")
		}

		m.applyList(m.newList(v2.as("app:v")), ApplyOptions{Scope: "app"})
		poll(polled, false)
		if !m.cfg.Ledger.loadOrLast().isOverridden("") {
			t.Fatal("the poller would not ask for the list's new index")
		}
		poll(m.newList(v1.as("app:v")), true)
		m.expectTag("app:v", v1)

		signed := v1.as("app:v")
		signed.Referrers = "1"
		polled = m.newList(signed)
		poll(polled, false)
		m.applyList(seed, ApplyOptions{}) // it does not have the referrer
		poll(polled, false)
	})
}

// interruptedCopier calls interrupt after each blob.
type interruptedCopier struct {
	Copier
	interrupt func()
}

func (c interruptedCopier) CopyBlob(ctx context.Context, repo string, b oci.Descriptor) error {
	defer c.interrupt()
	return c.Copier.CopyBlob(ctx, repo, b)
}

func TestATagDoesNotSwitchToAnIndexThatHasJustLostItsImage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		index := newIndex("app")
		m.place("app", index)
		m.cfg.Mesh = interruptedCopier{m.cfg.Mesh, func() {
			if _, err := m.catalog.DeleteTagged(t.Context(), "app", index.children[0].Digest, nil); err != nil {
				t.Error(err)
			}
		}}
		entry := index.as("app:v")
		entry.Platforms = []string{"linux/amd64"}
		m.apply(entry)
		m.expectTag("app:v", testImage{})
	})
}

func TestOnlyTagsThatAListSetAreRemovedAndNeverMostAtOnce(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		image, pushed := newImage("image"), newImage("pushed")
		m.place("app", image, pushed)
		m.place("tool", image)
		m.applyList(m.newList(image.as("tool:v")), ApplyOptions{Scope: "tool"})
		m.apply(image.as("app:1"))
		if result := m.apply(image.as("app:2"), image.as("app:3"), image.as("app:4")); fmt.Sprint(result.Removed) != "[app:1]" {
			t.Fatalf("the newest version did not replace the old one: %+v", result)
		}
		m.must(m.catalog.SetTags(t.Context(), []metadata.TagTarget{{Repo: "app", Tag: "2", Digest: pushed.Digest}, {Repo: "app", Tag: "own", Digest: image.Digest}}))

		shrunk := m.newList(pushed.as("app:4"))
		for range 2 {
			if result := m.applyList(shrunk, ApplyOptions{}); result.Held == "" || len(result.Removed) > 0 {
				t.Fatalf("result: %+v", result)
			}
		}
		m.expectTag("app:4", pushed)
		shrunk.Settings.Resume = sitelist.Resume{Centre: shrunk.Centre, Hash: sitelist.HashImages(shrunk.Images)}
		shrunk.Hash = shrunk.ComputeHash()
		m.applyList(shrunk, ApplyOptions{})
		for name, want := range map[string]testImage{"app:2": pushed, "app:3": {}, "app:own": image, "tool:v": image} {
			m.expectTag(name, want)
		}
	})
}

func TestOldImagesGoAfterAWeekOrForRoom(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		v1, v2, v3, v4, v5 := newIndex("v1"), newImage("v2", "base"), newImage("v3"), newImage("v4"), newImage("v5", "base")
		signature, sbom := newImage("signature"), newReferrer("sbom", v1.children[0])
		signatureTag, first := "app:"+oci.ReferrersTag(v1.Digest)+".sig", v1.as("app:v")
		first.Referrers = "1"
		m.place("app", v1, v2, v3, v4, v5, signature, sbom)
		m.apply(first, signature.as(signatureTag))
		m.apply(v2.as("app:v"))
		m.advance(2 * droppedTTL)
		m.apply(v2.as("app:v"))
		m.apply(v3.as("app:v"))
		m.advance(droppedTTL / 2)
		m.apply(v4.as("app:v"))
		m.apply(v5.as("app:v"))
		m.expectStored("app", true, v1, signature, sbom)
		m.expectTag(signatureTag, signature)

		m.advance(droppedTTL / 2)
		m.apply(v5.as("app:v"))
		m.expectStored("app", false, v1, signature, sbom)
		m.expectStored("app", true, v2, v3, v4, v5)
		m.expectTag(signatureTag, testImage{})

		m.purge(t.Context())
		makeRoom := func(bytes int64, wantFreed bool) {
			t.Helper()
			if isFreed, err := m.MakeRoom(t.Context(), bytes); err != nil || isFreed != wantFreed {
				t.Fatalf("room for %d bytes: %t, %v", bytes, isFreed, err)
			}
		}
		makeRoom(layerSize, true)
		m.expectStored("app", false, v2)
		m.expectStored("app", true, v3)
		makeRoom(100*layerSize, true)
		makeRoom(100*layerSize, false)
		m.expectStored("app", true, v4) // its deletion would not be enough
		makeRoom(layerSize, true)
		makeRoom(1, false)
		m.expectStored("app", false, v3, v4)
		if result := m.apply(v5.as("app:v")); len(result.Incomplete) > 0 {
			t.Errorf("the current image lost a layer that it shared: %+v", result)
		}
	})
}

func TestASwitchThatACrashKeptOutOfTheLedgerKeepsItsPreviousImage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		v1, v2, v3 := newImage("v1"), newImage("v2"), newImage("v3")
		m.place("app", v1, v2, v3)
		m.apply(v1.as("app:v"))
		_, err := m.acceptList(t.Context(), m.newList(v2.as("app:v")), ApplyOptions{}, m.now())
		m.must(err)
		m.must(m.catalog.SetTags(t.Context(), []metadata.TagTarget{{Repo: "app", Tag: "v", Digest: v2.Digest}}))
		m.apply(v3.as("app:v"))
		if view := m.cfg.Ledger.loadOrLast(); view.Tags["app:v"].Previous.Digest != v2.Digest || len(view.Dropped) != 1 || view.Dropped[0].Digest != v1.Digest {
			t.Errorf("tag %+v, dropped %v", view.Tags["app:v"], view.Dropped)
		}
	})
}

func TestTheLargestLedgerFitsIntoOneTransaction(t *testing.T) {
	l, _, _ := decodeLedger(nil)
	l.Scopes[""] = &scope{}
	random := func(kind string, i int) digest.Digest { return digest.FromString(fmt.Sprint(kind, i)) }
	for i := range sitelist.MaxImages {
		image := sitelist.Image{Repo: fmt.Sprint("team/service-", i/10), Tag: fmt.Sprint("v1.", i), Digest: random("wanted", i), Referrers: random("referrers", i).Encoded()[:32]}
		l.Scopes[""].List.Images = append(l.Scopes[""].List.Images, image)
		l.Tags[image.Name().String()] = &ownedTag{
			Wanted:  image.Digest,
			Ready:   version{image.Digest, describeParts(image), copyCounts{Manifests: i % 16}},
			Current: version{random("current", i), random("a", i).Encoded()[:32], copyCounts{Manifests: i % 16}}, Previous: version{random("previous", i), random("b", i).Encoded()[:32], copyCounts{Manifests: i % 16}},
		}
		l.Dropped = append(l.Dropped, droppedImage{imageRef: imageRef{image.Repo, random("dropped", i)}})
		l.Scopes[""].Base = append(l.Scopes[""].Base, imageRef{image.Repo, random("dropped", i)})
	}
	text, err := json.Marshal(l)
	if err != nil {
		t.Fatal(err)
	}
	checkLedgerReplacesAllParts(t, l, text)
}

func TestASmallLedgerLeavesNoPartOfALargerOne(t *testing.T) {
	t.Parallel()
	l := newSiteState("a:v=1", "a:v=1").ledger
	text, err := json.Marshal(l)
	if err != nil {
		t.Fatal(err)
	}
	checkLedgerReplacesAllParts(t, l, text)

	// This stands for an encoding that fits only once it is trimmed.
	incompressible := make([]byte, maxLedgerParts*ledgerPartBytes)
	rand.Read(incompressible)
	checkLedgerReplacesAllParts(t, l, incompressible)
}

// checkLedgerReplacesAllParts stages l, whose encoding is text, over a ledger of the greatest size, and reads it back.
func checkLedgerReplacesAllParts(t *testing.T, l *ledger, text []byte) {
	p := settings.NewPlan(settings.EmptyStore{})
	var err error
	for i := range maxLedgerParts {
		err = cmp.Or(err, ledgerTable().Put(p, fmt.Sprintf("%02d", i), []byte("a part of the earlier ledger")))
	}
	if err := cmp.Or(err, stageOrTrimLedger(p, l, text, maxLedgerParts)); err != nil {
		t.Fatal(err)
	}

	rows, rowsErr := ledgerTable().Rows(p)
	stored, _, err := decodeLedger(rows)
	if err := cmp.Or(rowsErr, err); err != nil || len(stored.Tags) != len(l.Tags) {
		t.Errorf("reading the staged ledger gives %v, want its %d tags", err, len(l.Tags))
	}
}

func TestABundleMayChangeTheSitesOwnRepositories(t *testing.T) {
	runRows(t, map[string]string{"a bundle": "a:v=1 bundle"}, func(m *testMesh, script string) {
		m.cfg.CheckFromCentre = func(string) error { return oci.ErrDenied }

		m.applyInTurn(script)

		m.expectTags("a:v=1")
	})
}
