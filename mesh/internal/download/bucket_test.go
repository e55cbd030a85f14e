package download

import (
	"errors"
	"net/http"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestRelayVerifiesAWholeObject(t *testing.T) {
	for _, row := range []struct {
		name          string
		bucket        fakeBucket
		byteRange     string
		want          string
		wantErr       error
		wantSuspected bool
	}{
		{name: "right", bucket: fakeBucket{blob: goodCopy}, want: goodCopy},
		{name: "wrong", bucket: fakeBucket{blob: flippedCopy}, want: flippedCopy, wantSuspected: true},
		{name: "a range proves nothing", bucket: fakeBucket{blob: goodCopy}, byteRange: "bytes=4-8", want: goodCopy[4:9]},
		{name: "the last byte", bucket: fakeBucket{blob: goodCopy}, byteRange: "bytes=19-", want: goodCopy[19:]},
		{name: "after the last byte", bucket: fakeBucket{blob: goodCopy}, byteRange: "bytes=20-", wantErr: oci.ErrSizeInvalid},
		{name: "after the only byte", bucket: fakeBucket{blob: "t"}, byteRange: "bytes=1-", wantErr: oci.ErrSizeInvalid},
		{name: "an invalid range", bucket: fakeBucket{blob: goodCopy}, byteRange: "bytes=-1", wantErr: oci.ErrUnsupported},
		{name: "a missing object is no denial", wantErr: oci.ErrUnavailable},
		{name: "a known fault", bucket: fakeBucket{blob: goodCopy, isUnreadable: true}, wantErr: oci.ErrUnavailable},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			m := newFakeMesh(t, fakeMember{Node: named("other")})
			*m.object = row.bucket

			w, err := m.callRoute("GET /blobs/{digest}/object", blobDigest, "", http.Header{"Range": {row.byteRange}})
			if w.Body.String() != row.want || !errors.Is(err, row.wantErr) || m.object.isSuspected != row.wantSuspected {
				t.Errorf("relayed %q, %v, and suspected the object: %t; want %q, %v and %t",
					w.Body, err, m.object.isSuspected, row.want, row.wantErr, row.wantSuspected)
			}
			if isPartial := w.Code == http.StatusPartialContent; err == nil && isPartial != (row.byteRange != "") {
				t.Errorf("the status is %d for the range %q", w.Code, row.byteRange)
			}
			if body := m.object.body; body != nil && !body.isClosed {
				t.Error("the object stays open")
			}
		})
	}
}
