package api_test

import (
	"log/slog"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestAuditLogNamesTheWorkload(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		audit := new(lines)
		n := newNode(t, func(cfg *api.Config, _ *metadata.Cluster) { cfg.Audit = slog.New(slog.NewJSONHandler(audit, nil)) })
		password, _ := addRobotWithTrust(t, n)
		for i, login := range []string{password, exchangeForToken(t, n, password)} {
			r := httptest.NewRequest("POST", "/v2/secret/app/blobs/uploads/", nil)
			r.Header.Set("Authorization", login)
			before := len(audit.String())
			n.handler.ServeHTTP(httptest.NewRecorder(), r)
			text := audit.String()[before:]
			if !strings.Contains(text, `"workload":"repo:acme/app:ref:refs/heads/main"`) || strings.Contains(text, "eyJ") || strings.Contains(text, "flt1_") {
				t.Errorf("the audit log of login %d: %s", i, text)
			}
		}
	})
}
