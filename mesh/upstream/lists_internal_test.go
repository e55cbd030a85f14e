package upstream

import (
	"net/http"
	"testing"
)

func TestOnlySomeRefusalsMeanAnUnknownPage(t *testing.T) {
	t.Parallel()
	for status, want := range map[int]bool{
		http.StatusBadRequest:          true,
		http.StatusUnauthorized:        false,
		http.StatusForbidden:           false,
		http.StatusNotFound:            true,
		http.StatusMethodNotAllowed:    true,
		http.StatusNotAcceptable:       false,
		http.StatusInternalServerError: false,
	} {
		if got := isUnknownPage(&statusError{status: status}); got != want {
			t.Errorf("the status %d means an unknown page: %t, want %t", status, got, want)
		}
	}
}
