package main

import (
	"fmt"
	"io"
	"sync"
)

// warnings shows what a user should know about the answers of a command. Nil shows nothing.
type warnings struct {
	to    io.Writer
	first sync.Once // a command may ask many times, and the age in a warning grows
}

func (w *warnings) say(text string) {
	if w != nil {
		fmt.Fprintln(w.to, "warning:", text)
	}
}

// relay shows the first warning that a node sends, and drops later ones.
func (w *warnings) relay(text string) {
	if w != nil {
		w.first.Do(func() { w.say(text) })
	}
}
