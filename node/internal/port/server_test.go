package port

import (
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestPanicOfAHandlerIsLogged(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		var log strings.Builder
		s := simnet.Of(t).NewServer(nil)
		s.Config = NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic("planted") }), slog.New(slog.NewTextHandler(&log, nil)))
		s.Start()
		_, err := simnet.Of(t).Client().Get(s.URL)
		s.Close()
		if text := log.String(); err == nil || !strings.Contains(text, "level=ERROR") || !strings.Contains(text, "planted") {
			t.Errorf("%v, and the log has %q", err, text)
		}
	})
}

// A cache may keep a 410 without Cache-Control for as long as it likes (RFC 9110, 15.5.11).
func TestNoCacheStoresEarlyRefusals(t *testing.T) {
	w := httptest.NewRecorder()
	WriteUnavailableAs(w, http.StatusGone, errors.New("drained"))
	if got := w.Result().Header.Get("Cache-Control"); got != "no-store" {
		t.Errorf("Cache-Control is %q", got)
	}
}
