package api

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestIsSwitchOn(t *testing.T) {
	t.Parallel()
	for query, want := range map[string]bool{
		"force": true, "force=": true, "force=1": true, "force=true": true, "force=yes": true, "force=please": true,
		"": false, "other": false, "force=false": false, "force=False": false, "force=0": false, "force=no": false, "force=off": false,
	} {
		if got := isSwitchOn(httptest.NewRequest(http.MethodGet, "/?"+query, nil), "force"); got != want {
			t.Errorf("?%s: %t", query, got)
		}
	}
}
