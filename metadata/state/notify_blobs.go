package state

import (
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// appendChangedBlobs appends the blobs that the accepted command cmd may have made wanted, unwanted,
// lost or found. Manifest bodies that expire are not among them.
func appendChangedBlobs(ds []digest.Digest, cmd *wire.Command) []digest.Digest {
	switch op := cmd.Op.(type) {
	case *wire.Command_Link:
		return append(ds, digest.Digest(op.Link.Digest))
	case *wire.Command_Unlink:
		return append(ds, digest.Digest(op.Unlink.Digest))
	case *wire.Command_Lost:
		return append(ds, digest.Digest(op.Lost.Digest))
	case *wire.Command_Unmanifest:
		return append(ds, digest.Digest(op.Unmanifest.Digest))
	case *wire.Command_Manifest:
		if op.Manifest.Body == nil {
			return append(ds, digest.Digest(op.Manifest.Digest))
		}
	case *wire.Command_Expire:
		for _, link := range op.Expire.Links {
			ds = append(ds, digest.Digest(link.Digest))
		}
	}
	return ds
}

// notifyBlobs calls Config.OnBlobs. It runs on Raft's FSM goroutine, before the applied index
// advances.
func (s *State) notifyBlobs(ds []digest.Digest) {
	if s.onBlobs != nil {
		s.onBlobs(ds)
	}
}
