package api_test

import (
	"log/slog"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestAuditLogNamesTheWorkload(t *testing.T) {
	audit := new(lines)
	n := newNode(t, func(cfg *api.Config, _ *metadata.Cluster) { cfg.Audit = slog.New(slog.NewJSONHandler(audit, nil)) })
	password, _ := loginAsWorkload(t, n)
	r := httptest.NewRequest("POST", "/v2/secret/app/blobs/uploads/", nil)
	r.Header.Set("Authorization", password)
	n.handler.ServeHTTP(httptest.NewRecorder(), r)
	if text := audit.String(); !strings.Contains(text, `"workload":"repo:acme/app:ref:refs/heads/main"`) || strings.Contains(text, "eyJ") {
		t.Errorf("the audit log: %s", text)
	}
}
