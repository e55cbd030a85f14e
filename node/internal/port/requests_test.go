package port

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestEndOfAPushSparesThePullsOfItsConnection(t *testing.T) {
	for name, isHTTP2 := range map[string]bool{"HTTP/1.1": false, "HTTP/2": true} {
		t.Run(name, func(t *testing.T) {
			var pushes RequestTracker
			pushBegan, pushEnded := make(chan struct{}), make(chan struct{})
			mux := http.NewServeMux()
			mux.HandleFunc("GET /", func(w http.ResponseWriter, _ *http.Request) {
				_, _ = io.WriteString(w, "first")
				_ = http.NewResponseController(w).Flush()
				<-pushEnded
				_, _ = io.WriteString(w, " last")
			})
			mux.Handle("PATCH /", pushes.Track(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				defer close(pushEnded)
				close(pushBegan)
				if _, err := io.Copy(io.Discard, r.Body); err == nil {
					t.Error("the body of the push is complete, want an error")
				}
				<-r.Context().Done()
			})))

			server := httptest.NewUnstartedServer(mux)
			server.EnableHTTP2 = isHTTP2
			server.Config.ConnContext = func(ctx context.Context, _ net.Conn) context.Context { return ctx }
			pushes.Attach(server.Config)
			server.StartTLS()
			defer server.Close()

			pull, err := server.Client().Get(server.URL)
			if err != nil {
				t.Fatal(err)
			}
			defer pull.Body.Close()

			body, sender := io.Pipe()
			push, _ := http.NewRequest(http.MethodPatch, server.URL, body)
			pushErr := make(chan error, 1)
			go func() {
				_, err := server.Client().Do(push)
				pushErr <- err
			}()

			<-pushBegan
			pushes.EndAll()
			if got, err := io.ReadAll(pull.Body); err != nil || string(got) != "first last" {
				t.Errorf("the pull has got %q, %v; want all of it", got, err)
			}
			_ = sender.Close()
			if <-pushErr == nil {
				t.Error("the push has got an answer, want it to be cut")
			}
		})
	}
}
