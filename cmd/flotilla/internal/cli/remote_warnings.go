package cli

import (
	"fmt"
	"io"
	"sync"
)

// warningPrinter prints a command's warnings. A nil pointer discards them.
type warningPrinter struct {
	out             io.Writer
	nodeWarningOnce sync.Once // a command may send many requests, each with a slightly different warning
	previewed       []string  // printed before a change, whose response repeats them
}

func (w *warningPrinter) print(text string) {
	if w != nil {
		fmt.Fprintln(w.out, "warning:", text)
	}
}

// printFirstFromNode prints the first warning that a node sends, and drops later ones.
func (w *warningPrinter) printFirstFromNode(text string) {
	if w != nil {
		w.nodeWarningOnce.Do(func() { w.print(text) })
	}
}

// Warn prints a warning on the command's standard error.
func (r *Remote) Warn(text string) { r.warnings.print(text) }
