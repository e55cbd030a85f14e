package deltas

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
)

func TestSuspendedRebuildGivesWay(t *testing.T) {
	bulk := cores.Task{Step: cores.Rebuild, Size: 2 * cores.MaxMediumSize}
	urgent := bulk
	urgent.IsUrgent = true
	for name, row := range map[string]struct {
		others       []cores.Task
		endsDownload bool
		want         time.Duration
	}{
		"bulk work waits":        {others: []cores.Task{bulk, bulk}, want: suspensionTimeout},
		"urgent work has a lane": {others: []cores.Task{bulk, urgent}, want: suspensionTimeout},
		"urgent work waits":      {others: []cores.Task{bulk, urgent, urgent}, want: urgencyCheckInterval},
		"the download ends":      {endsDownload: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			scheduler := cores.NewScheduler()
			r := &rebuildReader{deltaDecoder: deltaDecoder{turn: scheduler.Enqueue(bulk)}}
			for _, task := range row.others {
				scheduler.Enqueue(task)
			}
			ended := make(chan struct{})
			if row.endsDownload {
				close(ended)
			}

			began := time.Now()
			isTaken := r.awaitHandover(t.Context(), make(chan *rebuildReader), ended)

			if waited := time.Since(began); isTaken || waited != row.want {
				t.Errorf("%s: the rebuild gave way after %v, want %v", name, waited, row.want)
			}
		})
	}
}
