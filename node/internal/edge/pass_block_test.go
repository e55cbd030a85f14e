package edge

import (
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// applyWithBlock applies a list whose directives block bad, and checks that a dry run has predicted the result.
func (m *testMesh) applyWithBlock(bad testImage, wantIncomplete int, images ...sitelist.Image) {
	m.t.Helper()
	list := m.newList(images...)
	list.Directives = &sitelist.Directives{Hash: "0123456789abcdef", Blocks: []sitelist.Block{{Digest: bad.Digest, Reason: "bad"}}}
	preview := m.applyList(list, ApplyOptions{DryRun: true})
	result := m.applyList(list, ApplyOptions{})
	isPredicted := slices.Equal(preview.Switched, result.Switched) && slices.Equal(preview.Removed, result.Removed)
	if !isPredicted || len(preview.Incomplete) != wantIncomplete || len(result.Incomplete) != wantIncomplete {
		m.t.Fatalf("want %d incomplete tags; the dry run gave %+v, and the import %+v", wantIncomplete, preview, result)
	}
}

func TestABlockedTagNeverSplitsARelease(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		v1, v2, bad := newImage("v1"), newImage("v2"), newImage("bad")
		m.place("till", v1, bad)
		m.place("pay", v1, v2)
		m.apply(inGroup(v1.as("till:stable"), v1.as("pay:stable"))...)
		m.applyWithBlock(bad, 0, inGroup(bad.as("till:stable").MarkBlocked(), v1.as("pay:stable"))...)
		m.applyWithBlock(bad, 2, inGroup(bad.as("till:stable").MarkBlocked(), v2.as("pay:stable"))...)
		m.expectTag("till:stable", v1)
		m.expectTag("pay:stable", v1)
	})
}

func TestABlockedTagReplacesNoGoodOne(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		v1, v3, bad := newImage("v1"), newImage("v3"), newImage("bad")
		m.place("app", v1, v3)
		m.apply(v1.as("app:v1"))
		m.applyWithBlock(bad, 0, bad.as("app:v2").MarkBlocked())
		m.expectTag("app:v1", v1)
		m.applyWithBlock(bad, 0, bad.as("app:v2").MarkBlocked(), v3.as("app:v3"))
		m.expectTag("app:v1", testImage{})
	})
}

func TestABlockedImageIsNotKeptForARollback(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		for _, isBlockedAfterFix := range []bool{false, true} {
			m := newTestMesh(t)
			v1, fix, bad := newImage("v1"), newImage("fix"), newImage("bad")
			m.place("app", v1, fix, bad)
			m.apply(v1.as("app:stable"))
			m.apply(bad.as("app:stable"))
			if isBlockedAfterFix {
				m.apply(fix.as("app:stable"))
			}
			m.applyWithBlock(bad, 0, fix.as("app:stable"))
			m.advance(2 * droppedTTL)
			m.applyWithBlock(bad, 0, fix.as("app:stable"))
			m.expectStored("app", false, bad)
			m.expectStored("app", !isBlockedAfterFix, v1)
		}
	})
}

func TestADeletedImageGoesOnceNoTagNamesIt(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		leaky, fix := newIndex("leaky"), newImage("fix")
		applyWithDeleted := func(image testImage, deleted ...string) {
			list := m.newList(image.as("app:stable"))
			list.Grace = &sitelist.Grace{Deleted: deleted}
			m.applyList(list, ApplyOptions{})
		}
		m.place("app", leaky)
		applyWithDeleted(leaky)
		applyWithDeleted(fix, "app@"+leaky.Digest.String(), "app@", "malformed")
		m.expectTag("app:stable", leaky) // the fix has not arrived
		m.place("app", fix)
		applyWithDeleted(fix)
		m.expectStored("app", false, leaky)

		t.Log("an image that the centre lists again is kept like any other")
		applyWithDeleted(leaky, "app@"+fix.Digest.String())
		applyWithDeleted(fix)
		m.place("app", leaky)
		applyWithDeleted(leaky)
		m.expectStored("app", true, fix, leaky)
	})
}

func TestARollbackPassesThePauseOfASiteThatNeverHadTheBlockedImage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		v1, v2, bad := newImage("v1"), newImage("v2"), newImage("bad")
		m.place("till", v1)
		m.place("pay", v1, v2)
		m.applyWithBlock(bad, 0, inGroup(bad.as("till:stable").MarkBlocked(), v2.as("pay:stable"))...)
		m.applyList(m.newPausedList(inGroup(v1.as("till:stable"), v1.as("pay:stable"))...), ApplyOptions{})
		m.expectTag("till:stable", v1)
		m.expectTag("pay:stable", v1)
	})
}
