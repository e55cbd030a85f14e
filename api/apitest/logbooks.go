package apitest

import (
	"context"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Logbooks has no logbooks, and takes none.
type Logbooks struct{}

// WantsEntries implements api.Logbooks.
func (Logbooks) WantsEntries(string, string) (string, bool) { return "", false }

// QueueEntries implements api.Logbooks.
func (Logbooks) QueueEntries(string, []byte) error { return oci.ErrUnsupported }

// SumUsage implements api.Logbooks.
func (Logbooks) SumUsage(context.Context, admin.UsageQuery) (admin.UsageReport, error) {
	return admin.UsageReport{}, oci.ErrUnsupported
}

// ReadLog implements api.Logbooks.
func (Logbooks) ReadLog(context.Context, string) (admin.SiteLog, error) {
	return admin.SiteLog{}, oci.ErrUnsupported
}

// LocateImageAt implements api.Logbooks.
func (Logbooks) LocateImageAt(context.Context, admin.ImageAtTimeQuery) (admin.ImageAtTime, error) {
	return admin.ImageAtTime{}, oci.ErrUnsupported
}
