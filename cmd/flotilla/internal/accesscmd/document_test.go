package accesscmd

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// TestGuardBehindLoadBalancer: the node that answers the check need not be the one that gets the document.
func TestGuardBehindLoadBalancer(t *testing.T) {
	t.Parallel()
	var status atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(int(status.Load()))
		io.WriteString(w, "# revision \"0\"\nsettings:\n  copies: 3\n")
	}))
	defer server.Close()
	to, document := (&cli.Remote{Server: server.URL}).Client(), []byte("# revision \"1\"\nupstreams:\n  - host: a.example\n")
	status.Store(http.StatusBadGateway)
	if _, err := guardAgainstOldNodes(t.Context(), to, document); err == nil {
		t.Error("the document is sent although the check failed")
	}
	status.Store(http.StatusOK)
	sent, err := guardAgainstOldNodes(t.Context(), to, document)
	if err != nil || !strings.HasPrefix(string(sent), "# revision") || !strings.Contains(string(sent), `"$schema"`) || api.CheckDocumentWith(sent, api.EntryChecks{}) != nil {
		t.Errorf("%v:\n%s", err, sent)
	}
}
