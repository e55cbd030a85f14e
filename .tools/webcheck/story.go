package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

// patience is how long a page may take to show what a line of a story waits for.
// The first page refreshes itself every 30 seconds.
const patience = 45 * time.Second

// A story lists the actions of a user, a line for each step:
//
//	open PATH        goes to a page
//	see TEXT         waits until the page shows the text
//	miss TEXT        waits until it does not
//	press NAME       puts the focus on the control of this name, and presses Enter
//	twice NAME       sends the form of this button, loses the response, and presses the button
//	focus NAME       only puts the focus on the control
//	focused NAME     fails unless it still has the focus
//	type NAME=TEXT   types into the field of this name; what was there goes
//	paste NAME       pastes into it
//	enter            presses Enter where the focus is
//	stay             fails if the page was loaded again since run
//	reload           loads the page again, as the browser's button does
//	width PIXELS     sets the width of the window
//	save FILE        writes the secret that the page shows to a file
//	picture NAME     keeps a picture
//	look NAME        checks the open page on a telephone and a desk, and keeps its pictures
//	run COMMAND      runs a command of bash
//	# ...            is for readers
func tell(ctx context.Context, out, base string, story io.Reader) (n int, err error) {
	lines := bufio.NewScanner(story)
	for lines.Scan() {
		line := strings.TrimSpace(lines.Text())
		if line == "" || line[0] == '#' {
			continue
		}
		word, rest, _ := strings.Cut(line, " ")
		if err := step(ctx, out, base, word, rest); err != nil {
			text, _ := chromedp.Run(ctx, chromedp.Evaluate[string](`location.href + "\n" + document.body.innerText`))
			return n, fmt.Errorf("%s: %w; the page shows:\n%s", line, err, text)
		}
		n++
	}
	return n, lines.Err()
}

func step(ctx context.Context, out, base, word, rest string) error {
	switch word {
	case "open":
		return chromedp.Do(ctx, chromedp.Navigate(base+rest))
	case "see":
		return until(ctx, fmt.Sprintf(`document.body.innerText.includes(%q)`, rest))
	case "miss":
		return until(ctx, fmt.Sprintf(`!document.body.innerText.includes(%q)`, rest))
	case "stay":
		return chromedp.Do(ctx, truth(`window.stays === true`))
	case "press":
		return errors.Join(focus(ctx, rest), chromedp.Do(ctx, chromedp.KeyEvent(kb.Enter)))
	case "twice":
		return pressTwice(ctx, rest)
	case "focus":
		return focus(ctx, rest)
	case "focused":
		return chromedp.Do(ctx, truth(fmt.Sprintf(`(%s)(document.activeElement) === %q`, nameOfControl, rest)))
	case "enter":
		return chromedp.Do(ctx, chromedp.KeyEvent(kb.Enter))
	case "type":
		name, text, _ := strings.Cut(rest, "=")
		return errors.Join(focus(ctx, name), edit(ctx, "selectAll"), chromedp.Do(ctx, chromedp.KeyEvent(text)))
	case "paste":
		return errors.Join(focus(ctx, rest), edit(ctx, "selectAll"), edit(ctx, "paste"))
	case "reload":
		return chromedp.Do(ctx, chromedp.Reload())
	case "width":
		width, err := strconv.ParseInt(rest, 10, 64)
		return errors.Join(err, chromedp.Do(ctx, chromedp.EmulateViewport(width, 844)))
	case "save":
		secret, err := chromedp.Run(ctx, chromedp.Evaluate[string](`document.getElementById('secret').textContent`))
		return errors.Join(err, os.WriteFile(rest, []byte(secret), 0o600))
	case "picture":
		png, err := chromedp.Run(ctx, chromedp.FullScreenshot(100))
		return errors.Join(err, os.WriteFile(filepath.Join(out, rest+".png"), png, 0o644))
	case "look":
		return lookAtOpenPage(ctx, filepath.Join(out, rest))
	case "run":
		c := exec.CommandContext(ctx, "bash", "-euc", rest)
		c.Stderr = os.Stderr
		return errors.Join(chromedp.Do(ctx, truth(`window.stays = true`)), c.Run())
	}
	return errors.New("no such step")
}

// lookAtOpenPage checks a page that cannot be opened again, such as the response to a form.
func lookAtOpenPage(ctx context.Context, picture string) (err error) {
	for _, view := range []struct {
		width int64
		theme string
	}{{375, "dark"}, {1280, "light"}} {
		found, failure := visit(ctx, "", view.width, view.theme, fmt.Sprintf("%s-%d-%s.png", picture, view.width, view.theme))
		err = errors.Join(err, failure)
		for _, what := range found {
			err = errors.Join(err, fmt.Errorf("%d pixels, %s: %s", view.width, view.theme, what))
		}
	}
	return err
}

// truth fails where the expression is not true.
func truth(expression string) chromedp.Action[chromedp.Void] {
	return chromedp.Func(func(ctx context.Context, _ *chromedp.Target) error {
		ok, err := chromedp.Run(ctx, chromedp.Evaluate[bool](expression))
		if err == nil && !ok {
			err = errors.New("is not so: " + expression)
		}
		return err
	})
}

// until waits for the expression. While one page takes the place of another, it has no
// value.
func until(ctx context.Context, expression string) error {
	var err error
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		if err = chromedp.Do(ctx, truth(expression)); err == nil {
			return nil
		}
	}
	return err
}

// nameOfControl is a function that returns what a screen reader says.
const nameOfControl = `e => (e.getAttribute('aria-label') || [...(e.labels || [])].map(l => l.textContent).join(' ') || e.textContent).trim()`

// pressTwice does what a double click does if the node is slow: the browser shows only the second response.
func pressTwice(ctx context.Context, name string) error {
	const send = `(() => {
		const form = document.activeElement.form
		const body = new URLSearchParams(new FormData(form, document.activeElement))
		fetch(form.getAttribute('action'), { method: 'POST', body, headers: { Accept: 'text/html' } }).then(r => { window.sent = r.ok })
		return true
	})()`
	if err := focus(ctx, name); err != nil {
		return err
	}
	if err := chromedp.Do(ctx, truth(send)); err != nil {
		return err
	}
	return errors.Join(until(ctx, `window.sent === true`), chromedp.Do(ctx, chromedp.KeyEvent(kb.Enter)))
}

// focus waits for the control of this name.
func focus(ctx context.Context, name string) error {
	return until(ctx, fmt.Sprintf(`(() => {
		const named = %s
		const e = [...document.querySelectorAll('a[href], button, input')].find(e => named(e) === %q)
		e?.focus()
		return !!e && document.activeElement === e
	})()`, nameOfControl, name))
}

// edit has the focused field do what a key of the user's system stands for.
func edit(ctx context.Context, command string) error {
	return chromedp.Do(ctx, chromedp.Func(func(ctx context.Context, _ *chromedp.Target) error {
		_, err := chromedp.Call(ctx, input.DispatchKeyEvent, input.DispatchKeyEventParams{Type: input.DispatchKeyEventTypeRawKeyDown, Commands: []string{command}})
		return err
	}))
}

// withoutScripts has pages run none.
func withoutScripts(ctx context.Context) error {
	return chromedp.Do(ctx, chromedp.Func(func(ctx context.Context, _ *chromedp.Target) error {
		_, err := chromedp.Call(ctx, emulation.SetScriptExecutionDisabled, emulation.SetScriptExecutionDisabledParams{Value: true})
		return err
	}))
}
