package webhook

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestOnlyTheOriginOfAURLIsShown(t *testing.T) {
	for text, want := range map[string]string{
		"https://a.invalid":             "https://a.invalid",
		"https://a.invalid:8443/":       "https://a.invalid:8443/",
		"https://a.invalid/hunter2":     "https://a.invalid/***",
		"https://a.invalid/?hunter2":    "https://a.invalid/***",
		"https://ann:hunter2@a.invalid": "https://a.invalid/***",
		"https://a.invalid/%hunter2":    "/***",
	} {
		if got := redactURL(text); got != want {
			t.Errorf("%s is shown as %s, want %s", text, got, want)
		}
	}
}

func TestNewReceiverWithItsOwnSecretNeedsNoWarning(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		a := newMesh(t).newNode("a")
		a.add(admin.Webhook{Name: "a", URL: "https://a.invalid", Secret: "key"})
		if got := a.add(admin.Webhook{Name: "a", URL: "https://b.invalid", Secret: "next"}); strings.Contains(fmt.Sprint(got), "is dropped") {
			t.Errorf("replacing the URL and the secret: got the warnings %q, want none about the secret", got)
		}
	})
}

func TestWebhookIsNotStoredWithoutItsURL(t *testing.T) {
	errSeal := errors.New("cannot encrypt")
	s := New(Config{Seal: func(use, _ string) ([]byte, error) {
		if use == urlSealContext("a") {
			return nil, errSeal
		}
		return []byte("sealed"), nil
	}})

	w := admin.Webhook{Name: "a", URL: "https://a.invalid/path", Secret: "key"}
	if err := s.store.setAndSeal(nil, &record{}, w, false); !errors.Is(err, errSeal) {
		t.Errorf("a URL that cannot be encrypted, beside a secret that can: got %v, want %v", err, errSeal)
	}
}
