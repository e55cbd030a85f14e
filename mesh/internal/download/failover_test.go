package download

import (
	"cmp"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
	"github.com/flotilla-registry/flotilla/mesh/internal/reconcile"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// oneBlobCatalog is the metadata of a mesh that mirrors. It references only the blob of the fakes.
type oneBlobCatalog struct {
	reconcile.Names
	reconcile.Mirror
	isMirrored bool
}

func (oneBlobCatalog) IsLoose(digest.Digest) bool { return false }

func (oneBlobCatalog) Referenced(ds []digest.Digest) ([]bool, error) {
	return []bool{ds[0] == blobDigest}, nil
}

func (c oneBlobCatalog) Mirrored([]digest.Digest) (only, again []bool, _ error) {
	return []bool{c.isMirrored}, []bool{c.isMirrored}, nil
}

func TestDownloadGivesUpOnceNoLiveNodeHasTheRest(t *testing.T) {
	timeouts := peers.WithDefaults(peers.Patience{})
	down := func(id string) fakeMember {
		return fakeMember{Node: ring.Node{ID: id, Down: true}, err: peerstest.ErrRefused}
	}
	for _, row := range []struct {
		name       string
		others     []fakeMember // besides one that denies having the blob
		kind       purposeKind
		bucket     fakeBucket
		isMirrored bool
		wantTime   time.Duration
		wantErr    error // nil if the download waits for as long as for any source
	}{
		{name: "all deny", wantTime: timeouts.Answer, wantErr: errNoLiveHolder},
		{name: "one of three is down", others: []fakeMember{down("x")}, wantTime: timeouts.Link, wantErr: errNoLiveHolder},
		{name: "half are down", others: []fakeMember{down("x"), down("y")}},
		{name: "one that is up fails", others: []fakeMember{{Node: named("x"), err: oci.ErrUnavailable}}},
		{name: "an import", kind: forImport},
		{name: "a mirrored blob", isMirrored: true},
		{name: "the bucket has an outage", bucket: fakeBucket{isSaved: true, err: oci.ErrUnavailable}},
		{name: "the bucket denies", bucket: fakeBucket{isSaved: true}, wantErr: errBucketFails},
		{name: "the bucket denies, and one is down", others: []fakeMember{down("x")}, bucket: fakeBucket{isSaved: true}, wantTime: timeouts.Link, wantErr: errBucketFails},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			m := newFakeMesh(t, append(row.others, fakeMember{Node: named("denier")})...)
			*m.object = row.bucket
			catalog := oneBlobCatalog{isMirrored: row.isMirrored}
			m.reconciler = reconcile.New(reconcile.Config{Self: m.self, Catalog: catalog, Mirror: catalog})
			dl := m.newDownload(blobDigest, purpose{kind: cmp.Or(row.kind, forClient)})
			dl.size = blobSize
			dl.denied["denier"] = true
			if _, err := dl.openSourceOnce(t.Context(), 4); err == nil {
				t.Fatal("a source serves the blob; want none")
			}

			began := time.Now()
			err := dl.recordFailedRound(t.Context(), 4)
			for ; err == nil && time.Since(began) < timeouts.Persist; err = dl.recordFailedRound(t.Context(), 4) {
				time.Sleep(time.Second)
			}
			if err != row.wantErr || (err != nil && time.Since(began) != row.wantTime) {
				t.Errorf("after %v of failed rounds: %v; want %v after %v", time.Since(began), err, row.wantErr, row.wantTime)
			}
		})
	}
}

func TestDownloadThatWaitsForItsZoneAsksTheMembersNowAndThen(t *testing.T) {
	timeouts := peers.WithDefaults(peers.Patience{})
	down := fakeMember{Node: ring.Node{ID: "down", Down: true}, err: peerstest.ErrRefused}
	for _, row := range []struct {
		name     string
		other    fakeMember
		isSaved  bool
		wantTime time.Duration // 0 if the download waits for as long as for any source
	}{
		{name: "the other denies", other: fakeMember{Node: named("other")}, wantTime: timeouts.Link/2 + timeouts.Link},
		{name: "the other has the blob", other: fakeMember{Node: named("other"), blob: goodCopy}},
		{name: "the other fails", other: fakeMember{Node: named("other"), err: oci.ErrUnavailable}},
		{name: "the bucket has the blob", other: fakeMember{Node: named("other")}, isSaved: true},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			m := newFakeMesh(t, row.other, down)
			m.object.isSaved = row.isSaved
			m.reconciler = reconcile.New(reconcile.Config{Self: m.self, Catalog: oneBlobCatalog{}, Mirror: oneBlobCatalog{}})
			dl := m.newDownload(blobDigest, purpose{kind: forClient})
			dl.isWaitingForZone = true
			began := time.Now()
			dl.membersAskedAt = began

			var endedAfter time.Duration
			for endedAfter == 0 && time.Since(began) < timeouts.Persist {
				time.Sleep(time.Second)
				clear(dl.denied)
				if dl.recordFailedRound(t.Context(), 4) != nil {
					endedAfter = time.Since(began)
				}
			}
			if endedAfter != row.wantTime {
				t.Errorf("the waiting download gave up after %v; want %v", endedAfter, row.wantTime)
			}
		})
	}
}

func TestStrandedDownloadTakesNoReadersUntilAHolderIsBack(t *testing.T) {
	for _, row := range []struct {
		name   string
		change func(*fakeMember)
	}{
		{name: "it has the blob again", change: func(member *fakeMember) { member.blob = goodCopy }},
		{name: "it may have the blob", change: func(member *fakeMember) { member.err = oci.ErrUnavailable }},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			m := newFakeMesh(t, fakeMember{Node: named("other")})
			dl := m.newDownload(blobDigest, purpose{kind: forClient})
			dl.size = blobSize
			go func() {
				if body, _, err := dl.Next(t.Context(), 4); err == nil {
					_ = body.Close()
				}
			}()

			synctest.Wait()
			if _, err := m.readBlob(t.Context(), oci.Read{}); errors.Unwrap(err) != errNoLiveHolder {
				t.Errorf("joining a stranded download for a pull: %v; want %v", err, errNoLiveHolder)
			}
			if err := m.ObtainForPush(t.Context(), blobDigest); err != errNoLiveHolder {
				t.Errorf("joining a stranded download for a push: %v; want %v", err, errNoLiveHolder)
			}

			m.update("other", row.change)
			if m.members["other"].blob == "" {
				time.Sleep(time.Second) // only the download's next round notices this
			}
			if err := m.refuseIfNoLiveHolder(t.Context(), blobDigest); err != nil {
				t.Errorf("joining the download afterwards: %v; want success", err)
			}
		})
	}
}

func TestStrandedDownloadOfASavedBlobBlamesTheBucket(t *testing.T) {
	m := newFakeMesh(t)
	m.object.isSaved = true
	dl := m.newDownload(blobDigest, purpose{kind: forClient})
	dl.publish(t.Context(), 0)
	dl.isStranded.Store(true)

	if err := m.ObtainForPush(t.Context(), blobDigest); err != errBucketFails {
		t.Errorf("joining the download: %v; want %v", err, errBucketFails)
	}
}
