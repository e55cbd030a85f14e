// Package progress draws a one-line progress bar on a terminal. If the output is not a terminal it
// writes nothing, so logs and scripts see only the command's messages.
package progress

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"time"
)

// Bar is the progress line of one command. It is safe for concurrent use.
type Bar struct {
	mu        sync.Mutex
	out       *os.File  // nil if the bar is disabled
	lastDrawn time.Time // time of the last redraw; zero if the line is not on the screen
}

// On returns a bar that draws on f. The bar is disabled if f is nil or not a terminal.
func On(f *os.File) *Bar {
	b := &Bar{}
	if f == nil || os.Getenv("TERM") == "dumb" {
		return b
	}
	if info, err := f.Stat(); err == nil && info.Mode()&os.ModeCharDevice != 0 {
		b.out = f
	}
	return b
}

const (
	clearLine = "\r\x1b[K"
	width     = 30 // of the bar, in characters

	// Line wrapping is turned off while drawing, because clearLine cannot erase a wrapped line.
	wrapOff = "\x1b[?7l"
	wrapOn  = "\x1b[?7h"
)

// Due reports whether the bar is enabled and old enough to redraw. Callers with frequent updates
// check it before Show.
func (b *Bar) Due() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.out != nil && time.Since(b.lastDrawn) > 100*time.Millisecond
}

// Show draws the bar and a text. A total of 0 means unknown, and only the text is drawn.
func (b *Bar) Show(done, total int64, text string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.out == nil {
		return
	}
	b.lastDrawn = time.Now()
	if total > 0 {
		share := float64(min(done, total)) / float64(total)
		filled := int(share * width)
		text = fmt.Sprintf("[%s%s] %3d%%  %s", strings.Repeat("#", filled), strings.Repeat(".", width-filled), int(100*share), text)
	}
	fmt.Fprint(b.out, clearLine, wrapOff, text, wrapOn)
}

// Clear erases the line, so that other text can be printed.
func (b *Bar) Clear() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.clearLocked()
}

// End erases the line and disables the bar.
func (b *Bar) End() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.clearLocked()
	b.out = nil
}

func (b *Bar) clearLocked() {
	if b.out != nil && !b.lastDrawn.IsZero() {
		fmt.Fprint(b.out, clearLine)
	}
	b.lastDrawn = time.Time{}
}
