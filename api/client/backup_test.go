package client_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

func TestRefusedConfirmationIsAnError(t *testing.T) {
	t.Parallel()
	for status, isAccepted := range map[int]bool{
		http.StatusOK:                  true,
		http.StatusNotFound:            false,
		http.StatusForbidden:           false,
		http.StatusMethodNotAllowed:    false,
		http.StatusInternalServerError: false,
	} {
		c := client.New(client.Config{Server: "https://mesh.example", HTTPClient: &recorder{status: status}})
		if err := c.ConfirmBackup(t.Context(), true); (err == nil) != isAccepted {
			t.Errorf("confirming a backup at a node that answers %d: got %v, want it accepted: %t", status, err, isAccepted)
		}
	}
}

func TestRestoreAcceptsMissingBlobsOnlyOnRequest(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		server := serve(t, func(w http.ResponseWriter, r *http.Request) {
			if !r.URL.Query().Has("best-effort") {
				w.WriteHeader(http.StatusBadRequest)
			}
			_, _ = w.Write([]byte("{}"))
		})
		c := newClient(t, client.Config{Server: server})

		if _, err := c.Restore(t.Context(), strings.NewReader("archive")); err == nil {
			t.Error("Restore of an incomplete archive succeeds, want the node's refusal")
		}
		if _, err := c.RestoreBestEffort(t.Context(), strings.NewReader("archive")); err != nil {
			t.Errorf("RestoreBestEffort of an incomplete archive: got %v, want success", err)
		}
	})
}

func TestConfirmationSaysWhetherTheBackupHasBlobs(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		requests := make(chan *http.Request, 1)
		server := serve(t, func(w http.ResponseWriter, r *http.Request) {
			requests <- r
			_, _ = w.Write([]byte("{}"))
		})
		c := newClient(t, client.Config{Server: server})

		for _, withBlobs := range []bool{true, false} {
			if err := c.ConfirmBackup(t.Context(), withBlobs); err != nil {
				t.Fatal(err)
			}

			r := <-requests
			if r.Method != http.MethodPost || !strings.HasSuffix(r.URL.Path, "/backup/confirm") || r.URL.Query().Has("blobs") != withBlobs {
				t.Errorf("confirming a backup sends %s %s, want a POST to backup/confirm that names blobs: %t", r.Method, r.URL, withBlobs)
			}
		}
	})
}
