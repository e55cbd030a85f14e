package api

import (
	"net/http/httptest"
	"testing"
)

func TestWarningsJoinOnlyABodyThatCanTakeThem(t *testing.T) {
	t.Parallel()
	for body, want := range map[string]string{
		`{}`:                   `{"warnings":["ignored"]}`,
		`{"warnings":["own"]}`: `{"warnings":["ignored","own"]}`,
		`{"warnings":[1]}`:     `{"warnings":[1]}`,
		`["a"]`:                `["a"]`,
		`null`:                 `null`,
	} {
		warnings := inputWarnings{pending: []string{"ignored"}}
		got := string(warnings.moveToBody([]byte(body)))
		if isPending := len(warnings.pending) > 0; got != want || isPending != (want == body) {
			t.Errorf("%s becomes %s, with the warning left for the header: %t; want %s", body, got, isPending, want)
		}
	}
}

func TestAWarningIsMovedToTheHeaderOnlyOnce(t *testing.T) {
	t.Parallel()
	warnings := inputWarnings{pending: []string{"ignored"}}
	w := httptest.NewRecorder()

	warnings.moveToHeader(w)
	warnings.moveToHeader(w)

	if got := w.Header().Values("Warning"); len(got) != 1 {
		t.Errorf("two moves give the headers %q, want one", got)
	}
}
