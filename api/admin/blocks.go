package admin

import (
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// NewBlock is the body of POST /flotilla/v1/blocks.
type NewBlock struct {
	Repository string        `json:"repository"` // where to find the platforms; the block holds for all repositories
	Digest     digest.Digest `json:"digest"`
	Reason     string        `json:"reason"`
	OnlyIndex  bool          `json:"onlyIndex,omitempty"` // leave the platforms unblocked
	DryRun     bool          `json:"dryRun,omitempty"`
}

// Block is an image that cannot be pulled or tagged.
type Block struct {
	sitelist.Block
	Repository string `json:"repository,omitempty"` // that the request named
	By         string `json:"by,omitempty"`
	// From is "centre", "bundle" or "upstream", or empty for a block that was added in this mesh.
	From string `json:"from,omitempty"`
	// OnlyIn, unless empty, has the repositories to which a block of a bundle or an upstream is limited.
	OnlyIn []string   `json:"onlyIn,omitempty"`
	Sites  BlockSites `json:"sites,omitzero"`
	// RunningAt is set only in a BlockList.
	RunningAt BlockRuns `json:"runningAt,omitzero"`
}

// BlockSites says which of a centre's sites have reported that they enforce a block.
type BlockSites struct {
	Total     int `json:"total"`
	Confirmed int `json:"confirmed"`
}

// BlockList is the response of GET /flotilla/v1/blocks.
type BlockList struct {
	Blocks []Block `json:"blocks"`
	// Unconfirmed names each site that has not confirmed all blocks. Sites confirm them oldest first.
	Unconfirmed []LackingSite `json:"unconfirmed"`
	// UnconfirmedMembers names the members that may lack a block, such as those that are down or cut off.
	UnconfirmedMembers []string `json:"unconfirmedMembers,omitempty"`
	// AwaitingReplacement names each site that has blocked an image, and is not known to serve its replacement yet.
	AwaitingReplacement []LackingSite `json:"awaitingReplacement,omitempty"`
	// Running names each site that runs a blocked image, sorted by name.
	Running []SiteRunningBlocked `json:"running,omitempty"`
	// Indirect is about the sites that follow other sites.
	Indirect IndirectSites `json:"indirect,omitzero"`
	// PinnedTags are pinned for sites and name a blocked image, so that the sites do without them.
	PinnedTags []sitelist.Name `json:"pinnedTags,omitempty"`
	// Lost has the blocks that sites keep and this mesh lacks, as after a restore. Add or remove each.
	Lost     []LostBlock `json:"lost,omitempty"`
	Warnings []string    `json:"warnings,omitempty"`
}

// LostBlock is a block that only sites still have.
type LostBlock struct {
	sitelist.Block
	Sites int    `json:"sites"` // the number of sites that report it
	Site  string `json:"site"`  // one of them
}

// BlockChange is the response to adding or removing a block.
type BlockChange struct {
	Block Block `json:"block"`
	// Unconfirmed names the members that may still serve the image of a new block.
	Unconfirmed []string `json:"unconfirmed,omitempty"`
	// Tags name an image that a new block covers in whole or in part. Each has the image to roll back to, if any.
	Tags       []BrokenImage `json:"tags,omitempty"`
	Together   []Rollback    `json:"together,omitempty"` // the other tags of --together pins that return with them
	Fallbacks  []Fallback    `json:"fallbacks,omitempty"`
	Everywhere bool          `json:"everywhere"` // every live node has applied the change
	Warnings   []string      `json:"warnings,omitempty"`

	// Changes has a row for each tag that a rollback moves, and for each image that a Fallback brings back.
	Changes []ReleaseChange `json:"changes,omitempty"`
	// PausedChanges has the tags that paused sites switch after that, because they serve a blocked image.
	PausedChanges []ReleaseChange `json:"pausedChanges,omitempty"`
	// Following says when the sites will serve the images of Changes.
	Following []FollowingSites `json:"following,omitempty"`
	Guessed   bool             `json:"guessed,omitempty"` // a release that returns was inferred from pushes; see Warnings
}

// Fallback says what the sites of a pin with a list, a digest or --newest get in place of a blocked image. One without a
// Digest no longer applies once its tag is moved back.
type Fallback struct {
	Sites      string        `json:"sites"` // the pin's selector
	Repository string        `json:"repository"`
	Tag        string        `json:"tag,omitempty"`
	Digest     digest.Digest `json:"digest,omitempty"`   // if the pin names it
	Instead    []string      `json:"instead,omitempty"`  // good images of the repository, as lines of a list; empty if there is none
	Together   []string      `json:"together,omitempty"` // those of other repositories that return with them
}
