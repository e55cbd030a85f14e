package cli

import (
	"os"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/progress"
)

// newProgressPrinter returns a function that shows a node's progress reports on out, if out is a terminal.
// The progress line is cleared before the command prints its result.
func newProgressPrinter(out *os.File) func(client.Progress) {
	bar := progress.On(out)
	return func(p client.Progress) {
		if p == (client.Progress{}) {
			bar.Clear()
		} else {
			bar.Show(p.Done, p.Total, p.Step)
		}
	}
}
