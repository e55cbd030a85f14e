package document

import "github.com/flotilla-registry/flotilla/api/admin"

// Package settings finds these methods by type assertion, so a mismatch would silently turn its warnings off.
var (
	_ interface{ ListRepositories() ([]string, error) } = clusterStore{}
	_ interface{ Lines() []string }                     = admin.NameList("")
)
