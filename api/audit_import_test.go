package api_test

import (
	"context"
	"encoding/json"
	"io"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// scriptedImport runs a function in place of an import.
type scriptedImport struct {
	api.Bundles // only Import is called

	run func(context.Context) error
}

func (s *scriptedImport) Import(ctx context.Context, _ io.Reader, _ string, _ admin.ImportOptions) (admin.BundleImport, error) {
	return admin.BundleImport{}, s.run(ctx)
}

// listImportErrors returns the error of each import in the audit trail, oldest first.
func listImportErrors(t *testing.T, catalog *metadata.Catalog) (errs []string) {
	isImport := func(e metadata.AuditEntry) bool { return e.Operation == "importBundle" }
	trail, err := catalog.AuditTrail(t.Context(), metadata.AuditQuery{N: 10, Match: isImport})
	if err != nil {
		t.Fatal(err)
	}

	for _, e := range slices.Backward(trail.Items) {
		var details admin.AuditDetails
		if err := json.Unmarshal(e.Details, &details); err != nil {
			t.Fatal(err)
		}
		errs = append(errs, details.Error)
	}
	return errs
}

func TestAnImportEntersTheAuditTrailWhenItBegins(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		query  string
		starts int // calls of RecordStart
		err    error
		want   []string
	}{
		"a success":              {starts: 2, want: []string{""}},
		"a dry run":              {query: "?dry-run=true"},
		"a refusal":              {err: oci.ErrDenied},
		"a failure":              {starts: 1, err: oci.ErrDiskFull, want: []string{"", "it did not finish"}},
		"a client that has left": {starts: 1, err: context.Canceled, want: []string{"", "it did not finish"}},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				bundles := new(scriptedImport)
				n := newNode(t, func(cfg *api.Config, _ *metadata.Cluster) {
					cfg.Admin.Check = func(string) error { return nil }
					cfg.Admin.Bundles = bundles
				})
				bundles.run = func(ctx context.Context) error {
					for range row.starts {
						oci.RecordStart(ctx, "import app")
						if got := listImportErrors(t, n.catalog); len(got) != 1 {
							t.Errorf("after the start, the trail has %d entries of the import, want 1", len(got))
						}
					}
					return row.err
				}

				n.sendAsOperator(t, "POST /flotilla/v1/bundles/import"+row.query, "")

				if got := listImportErrors(t, n.catalog); !slices.Equal(got, row.want) {
					t.Errorf("the trail has entries with the errors %q, want %q", got, row.want)
				}
			})
		})
	}
}
