package admin

import "time"

// SiteProposal is the body of POST /flotilla/v1/site-losses: changes that have not been made yet.
type SiteProposal struct {
	AddPin    *SitePin   `json:"addPin,omitempty"`
	RemovePin *SitePin   `json:"removePin,omitempty"`
	Pins      *[]SitePin `json:"pins,omitempty"` // replace all pins for sites, as a document does
	// Edit applies to Sites.
	Edit  *SiteEdit    `json:"edit,omitempty"`
	Sites SiteSelector `json:"sites,omitzero"`

	// AddPinEdit has the fields of AddPin that a stored pin would take. The default is those that are not empty.
	AddPinEdit *SitePinEdit `json:"addPinEdit,omitempty"`
}

// SiteLosses says which sites lose which tags by a change. It leaves out the tags of attachments.
type SiteLosses struct {
	Sites  int        `json:"sites"`            // that lose any tag
	Groups []SiteLoss `json:"groups,omitempty"` // the 20 with the most sites
	// Delayed counts those of Sites that are paused, held or out of touch, and so lose the tags only later.
	Delayed int `json:"delayed,omitempty"`
	// KeeperCount is the number of sites that follow the repository of a deleted image, and so may keep that for a rollback
	// until they hear of the deletion. Keepers has the first 20, and only for administrators and auditors.
	KeeperCount int      `json:"keeperCount,omitempty"`
	Keepers     []string `json:"keepers,omitempty"`
	// Warnings name the patterns of an edit that match no repository.
	Warnings []string `json:"warnings,omitempty"`
}

// SiteLoss is a group of sites that lose the same tags after the same time.
type SiteLoss struct {
	SiteCount int      `json:"siteCount"`
	Sites     []string `json:"sites,omitempty"` // the first 20, and only for administrators and auditors
	TagCount  int      `json:"tagCount"`
	Tags      []string `json:"tags"` // the first 20, each REPO:TAG
	// Grace is how long the sites go on serving the tags. A pause or a hold delays it.
	Grace time.Duration `json:"grace"`
}
