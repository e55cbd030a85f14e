package download

import (
	"context"
	"io"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// OpenUncached is like Open, but leaves a copy neither on this node nor on the zone head. It is for
// readers of many blobs, such as a backup, which would otherwise evict what clients use. Members
// that gossip reports as down are not asked, because each blob would wait for their timeouts.
func (svc *Service) OpenUncached(ctx context.Context, d digest.Digest, read oci.Read) (io.ReadSeekCloser, int64, error) {
	return svc.openLocalOrRemote(ctx, d, read, svc.streamFromLiveMembers, svc.streamFromLiveMembers)
}

func (svc *Service) streamFromLiveMembers(ctx context.Context, d digest.Digest, read oci.Read) (f io.ReadSeekCloser, size int64, err error) {
	isUnknown := svc.sizes != nil && deltaTransport{svc}.LookUpSizes([]digest.Digest{d})[0] <= 0
	dl := svc.newDownload(d, purpose{kind: forProxy, read: read, skipsZoneHead: true, expectsMiss: isUnknown})
	for _, n := range svc.self.Members.Ring().Nodes() {
		if svc.self.Members.Down(n.ID) {
			dl.tried[n.ID] = true
		}
	}
	if f, size, err = dl.openProxyReader(ctx); err != nil {
		return nil, 0, peers.AsOCIError(err)
	}
	return f, size, nil
}
