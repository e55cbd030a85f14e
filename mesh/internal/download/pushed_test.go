package download

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

func TestEmptyOfferIsConfirmedOnlyByADurableCopy(t *testing.T) {
	holder := fakeMember{Node: named("near"), blob: goodCopy}
	for _, row := range []struct {
		name      string
		sender    string
		near      fakeMember
		disk      fakeDisk
		isRunning bool
		want      error
	}{
		{name: "a neighbour has it", sender: "far", near: holder},
		{name: "the zone lacks it", sender: "far", near: fakeMember{Node: named("near")}, want: oci.ErrBlobUnknown},
		{name: "the sender is a neighbour", sender: "near", near: holder, want: oci.ErrBlobUnknown},
		{name: "the neighbour's copy is damaged", sender: "far", near: fakeMember{Node: named("near"), blob: flippedCopy}, want: oci.ErrBlobUnknown},
		{name: "the neighbour is slow", sender: "far", near: fakeMember{Node: named("near"), blob: goodCopy, breaksAt: 4, delay: OfferTimeout * 2 / 3}, want: ErrRunning},
		{name: "the disk is full", sender: "near", near: holder, disk: fakeDisk{writeErr: oci.ErrDiskFull}, want: oci.ErrDiskFull},
		{name: "the disk fills up", sender: "far", near: holder, disk: fakeDisk{obtainErrs: []error{oci.ErrDiskFull}}, want: oci.ErrDiskFull},
		{name: "a download completes", sender: "near", near: holder, isRunning: true},
		{name: "a download fails", sender: "far", near: holder, isRunning: true, disk: fakeDisk{obtainErrs: []error{oci.ErrUnavailable}}, want: oci.ErrUnavailable},
		{name: "a download is slow", sender: "near", near: fakeMember{Node: named("near"), blob: goodCopy, delay: 2 * OfferTimeout}, isRunning: true, want: ErrRunning},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			m := newFakeMesh(t, row.near, fakeMember{Node: ring.Node{ID: "far", Zone: "b"}})
			*m.disk = row.disk
			if row.isRunning {
				m.newDownload(blobDigest, purpose{kind: forRepair}).publish(t.Context(), 0)
			}
			offer := httptest.NewRequestWithContext(peer.WithCaller(t.Context(), row.sender), http.MethodPut, "/", nil)

			err := m.AnswerEmptyOffer(offer, blobDigest)
			if !errors.Is(err, row.want) || m.disk.Has(blobDigest) != (err == nil) {
				t.Errorf("the offer is answered with %v, and the disk has %q; want %v, and a copy only after success", err, m.disk.blob, row.want)
			}
		})
	}
}

func TestOnlyAnAwaitedOfferHurriesARepair(t *testing.T) {
	for header, want := range map[string]bool{"None": true, link.LowPriorityHeader: false, peers.RepairHeader: false} {
		runSimulated(t, header, func(t *testing.T) {
			m := newFakeMesh(t, fakeMember{Node: named("near"), blob: goodCopy})
			repair := m.newDownload(blobDigest, purpose{kind: forRepair})
			repair.publish(t.Context(), 0)
			offer := httptest.NewRequestWithContext(peer.WithCaller(t.Context(), "near"), http.MethodPut, "/", nil)
			offer.Header.Set(header, "1")

			if err := m.AnswerEmptyOffer(offer, blobDigest); err != nil || repair.clientWaiting.Load() != want {
				t.Errorf("the offer: %v, and the repair has a client's priority: %t; want success and %t", err, repair.clientWaiting.Load(), want)
			}
		})
	}
}

func TestPullForAnOfferTakesItsPurposeFromTheSender(t *testing.T) {
	for _, row := range []struct {
		name          string
		cause         link.Cause
		isLowPriority bool
		isRunning     bool
		want          purpose
	}{
		{name: "a push", cause: link.CausePush, want: purpose{kind: forPush}},
		{name: "a copy that the push does not await", cause: link.CausePush, isLowPriority: true, want: purpose{kind: forPush, isLowPriority: true}},
		{name: "another cause", cause: link.CauseRepair, want: purpose{kind: forCopy}},
		{name: "a running download", cause: link.CausePush, isLowPriority: true, isRunning: true, want: purpose{kind: forCopy}},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			m := newFakeMesh(t, fakeMember{Node: named("near"), blob: goodCopy}, fakeMember{Node: ring.Node{ID: "far", Zone: "b"}})
			if row.isRunning {
				m.newDownload(blobDigest, purpose{kind: forRepair}).publish(t.Context(), 0)
			}
			offer := httptest.NewRequestWithContext(peer.WithCaller(t.Context(), "far"), http.MethodPut, "/", nil)
			offer.Header.Set("Flotilla-Cause", string(row.cause))
			if row.isLowPriority {
				offer.Header.Set(link.LowPriorityHeader, "1")
			}

			if err := m.AnswerEmptyOffer(offer, blobDigest); err != nil {
				t.Fatal(err)
			}

			dl, _ := m.disk.sender.(*download)
			if offered, isOffered := m.disk.sender.(*offeredDownload); isOffered {
				dl = offered.download
			}
			if dl.kind != row.want.kind || dl.isLowPriority != row.want.isLowPriority {
				t.Errorf("the download has the purpose %+v; want %+v", dl.purpose, row.want)
			}
		})
	}
}
