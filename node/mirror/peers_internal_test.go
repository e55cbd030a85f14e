package mirror

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestReadOnlyNodeStillServesItsRecords(t *testing.T) {
	m := &Mirror{Config: Config{Outside: true, IsReadOnly: func() bool { return true }}}
	handler := m.Handler(func(w http.ResponseWriter, _ error) { w.WriteHeader(http.StatusBadRequest) })
	for path, want := range map[string]int{
		lookupPath: http.StatusMisdirectedRequest, fetchPath: http.StatusMisdirectedRequest, syncsPath: http.StatusMisdirectedRequest,
		provenancePath: http.StatusBadRequest, // the request reaches the handler, which cannot parse it
	} {
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequest(http.MethodPost, path, strings.NewReader("?")))
		if w.Code != want {
			t.Errorf("%s: got %d, want %d", path, w.Code, want)
		}
	}
}
