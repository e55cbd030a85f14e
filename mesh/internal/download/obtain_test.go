package download

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/schedule"
)

func TestObtainOutlastsADownloadThatItsReadersLeft(t *testing.T) {
	for _, row := range []struct {
		name      string
		joinedErr error
		want      error
	}{
		{name: "abandoned", joinedErr: errNoReader},
		{name: "failed", joinedErr: oci.ErrDiskFull, want: oci.ErrDiskFull},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			m := newFakeMesh(t, fakeMember{Node: named("holder"), blob: goodCopy})
			m.disk.obtainErrs = []error{row.joinedErr}

			err := m.ObtainForPush(t.Context(), blobDigest)
			if !errors.Is(err, row.want) || m.disk.Has(blobDigest) != (row.want == nil) {
				t.Errorf("obtaining the blob: %v, and the disk has %q; want %v, and a copy only after success", err, m.disk.blob, row.want)
			}
		})
	}
}

func TestDownloadThatHasRunIsNotStartedAgain(t *testing.T) {
	m := newFakeMesh(t)
	m.disk.obtainErrs = []error{errNoReader, nil}
	dl := m.newDownload(blobDigest, purpose{kind: forCopy})
	dl.fetcher.Store(&rangeFetcher{})

	if err := dl.obtain(t.Context(), dl); err != errNoReader {
		t.Errorf("obtaining a blob whose own download is abandoned: %v; want %v", err, errNoReader)
	}
}

func TestObtainDemandsADurableCopy(t *testing.T) {
	for _, row := range []struct {
		name string
		why  purpose
		want schedule.Priority
	}{
		{name: "a push", why: purpose{kind: forCopy}, want: schedule.LongRead},
		{name: "a copy that no push awaits", why: purpose{kind: forCopy, isLowPriority: true}, want: schedule.Background},
		{name: "a repair", why: purpose{kind: forRepair}, want: schedule.Background},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			m := newFakeMesh(t, fakeMember{Node: named("holder"), blob: goodCopy, delay: time.Second})
			dl := m.newDownload(blobDigest, row.why)
			done := make(chan error)
			go func() { done <- dl.obtain(t.Context(), dl) }()

			synctest.Wait()
			if got := m.demands.summarize(blobDigest); !got.mustStore || got.whole != row.want {
				t.Errorf("the demand of a running download is %+v; want a durable copy at priority %v", got, row.want)
			}
			if err := <-done; err != nil || m.demands.summarize(blobDigest).mustStore {
				t.Errorf("the download has ended with %v, and the demand %+v; want neither", err, m.demands.summarize(blobDigest))
			}
		})
	}
}
