package web

import "github.com/flotilla-registry/flotilla/api/admin"

// Space is the page with the quotas and the largest repositories.
type Space struct {
	Frame
	Quotas       []admin.QuotaUsage
	Repositories int // how many the client may see
	Total        admin.Space
	Largest      []admin.RepositorySpace // largest first

	EarlierReleases admin.EarlierReleases // of all repositories
	Bucket          *admin.BucketStatus   // nil if there is none, or the client is no auditor
}

func (Space) templateName() string { return "space" }

// Untagged is the page with the space and the untagged images of one repository.
type Untagged struct {
	Frame
	List      admin.UntaggedList
	Quotas    []admin.QuotaUsage
	MayDelete bool // the client may delete images of the repository
}

func (Untagged) templateName() string { return "untagged" }

// Last returns the digest after which the next page starts.
func (u Untagged) Last() string { return u.List.Images[len(u.List.Images)-1].Digest.String() }
