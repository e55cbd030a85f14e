package state

import (
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// appendChangedBlobs appends the blobs that the accepted command cmd may have made wanted, unwanted,
// saved, lost or found. Manifest bodies that expire are not among them.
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
	case *wire.Command_Deletion:
		for _, repo := range op.Deletion.Repos {
			for _, d := range repo.Manifests {
				ds = append(ds, digest.Digest(d))
			}
		}
	case *wire.Command_Manifest:
		if op.Manifest.Body == nil {
			return append(ds, digest.Digest(op.Manifest.Digest))
		}
	case *wire.Command_BucketSave, *wire.Command_BucketLoss:
		for _, d := range slices.Concat(cmd.GetBucketSave().GetBlobs(), cmd.GetBucketLoss().GetBlobs()) {
			ds = append(ds, digest.Digest(d))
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

// linkEvent holds the arguments of Config.OnLinkChange.
type linkEvent struct {
	repo       string
	isReleased bool
}

// appendLinkEvent appends an event if the accepted command cmd releases a provisional link, or may have left
// a provisional link unused. Moved tags produce no event here, because Config.OnNamed reports them.
func appendLinkEvent(events []linkEvent, cmd *wire.Command) []linkEvent {
	switch op := cmd.Op.(type) {
	case *wire.Command_Link:
		if op.Link.Provisional {
			return append(events, linkEvent{repo: op.Link.Repo})
		}
	case *wire.Command_Unlink:
		if op.Unlink.UnlessPermanent {
			return append(events, linkEvent{repo: op.Unlink.Repo, isReleased: true})
		}
	case *wire.Command_Untag:
		return append(events, linkEvent{repo: op.Untag.Repo})
	case *wire.Command_Unmanifest:
		return append(events, linkEvent{repo: op.Unmanifest.Repo})
	case *wire.Command_Deletion:
		for _, repo := range op.Deletion.Repos {
			events = append(events, linkEvent{repo: repo.Repo})
		}
	}
	return events
}

// notifyLinks calls Config.OnLinkChange. It runs on Raft's FSM goroutine.
func (s *State) notifyLinks(events []linkEvent) {
	if s.onLinkChange == nil {
		return
	}
	for _, e := range events {
		s.onLinkChange(e.repo, e.isReleased)
	}
}
