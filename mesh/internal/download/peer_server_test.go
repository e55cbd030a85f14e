package download

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// statusRecorder receives the status lines that are written to it, as long as there is room.
type statusRecorder chan int

func (statusRecorder) Header() http.Header         { return http.Header{} }
func (statusRecorder) Write(p []byte) (int, error) { return len(p), nil }
func (c statusRecorder) WriteHeader(status int) {
	select {
	case c <- status:
	default:
	}
}

// TestKeepAlive: who may wait is told again and again that this node is alive,
// and nothing after that is over. Nobody else is told.
func TestKeepAlive(t *testing.T) {
	for _, row := range []struct {
		name string
		q    blobRequest
		want int // times in five seconds
	}{
		{"for the gateway", blobRequest{mayFill: true}, 2},
		{"for the first byte", blobRequest{place: 7}, 2},
		{"further on", blobRequest{place: 7, off: 1}, 0},
		{"out of the line", blobRequest{}, 0},
	} {
		t.Run(row.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				svc := &Service{self: &peers.Self{Timeouts: peers.Patience{Answer: 4 * time.Second}}}
				statuses := make(statusRecorder, 10)
				quiet := svc.startKeepAlive(statuses, row.q)
				<-time.After(5 * time.Second)
				quiet()
				<-time.After(5 * time.Second)
				if len(statuses) != row.want {
					t.Fatalf("told %d times, want %d", len(statuses), row.want)
				}
				for range row.want {
					if status := <-statuses; status != http.StatusProcessing {
						t.Errorf("status %d", status)
					}
				}
			})
		})
	}
}
