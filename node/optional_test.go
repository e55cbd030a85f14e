package node

import (
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh"
)

// Optional interfaces are found by type assertion, so a mismatch would silently turn a feature off.
var (
	_ optionalsOfNames = catalogAdapter{}
	_ mesh.PinCopies   = new(Node).prefetch

	_ optionalsOfSiteList = new(Node).siteLedger
)

// These interfaces stand for private ones of mesh and mirror. Keep them equal to their copies in
// optional_test.go of those packages.
type (
	optionalsOfNames interface {
		Sizes([]digest.Digest) ([]int64, error)
		UnappliedBlobs() (map[digest.Digest]bool, error)
	}
	optionalsOfSiteList interface {
		FollowedRepositories() map[string]bool
		CentreNames() ([]string, bool)
		IsCurrentImage(string, digest.Digest) bool
	}
)
