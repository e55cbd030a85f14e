// Command webcheck opens web pages in Chromium, at the widths of a desk, a laptop and a
// telephone, in light and dark, and fails if one of them scrolls sideways, cuts its header,
// breaks a short word, has text of low contrast, a control without a name or out of reach of the Tab key, reports
// an error, or asks another host for anything. It keeps a picture of each.
//
//	webcheck -out pictures [-login name:password] http://127.0.0.1:5000 / /images ...
//
// Without paths it does what a story on its input says, see tell.
package main

import (
	"context"
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

//go:embed look.js
var look string

func main() {
	out := flag.String("out", ".", "directory for the pictures")
	login := flag.String("login", "", "name:password of an account to log in with first")
	scripts := flag.Bool("scripts", true, "let pages run their scripts")
	refusals := flag.Bool("refusals", false, "accept responses with the statuses 400, 403 and 409, for a story with refused forms")
	provider := flag.String("provider", "", "host:port of an identity provider that pages may lead to; certificates are then not verified")
	flag.Parse()
	if flag.NArg() < 1 {
		fmt.Fprintln(os.Stderr, "usage: webcheck [flags] URL [PATH...]")
		os.Exit(2)
	}
	n, err := check(*out, *login, *provider, *scripts, *refusals, flag.Arg(0), flag.Args()[1:])
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	if flag.NArg() == 1 {
		fmt.Printf("%d steps went as they should\n", n)
		return
	}
	fmt.Printf("%d pages are as they should be\n", n)
}

// complaints collects the problems that the browser has reported since they were last taken.
type complaints struct {
	mu   sync.Mutex
	list []string
}

func (c *complaints) add(format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.list = append(c.list, fmt.Sprintf(format, args...))
}

func (c *complaints) take() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	list := c.list
	c.list = nil
	return list
}

// newEventListener returns a handler that records the browser events that fail the check.
func (c *complaints) newEventListener(hosts []string, acceptsRefusals bool) func(event any) {
	return func(event any) {
		switch e := event.(type) {
		case *network.EventRequestWillBeSent:
			if strings.HasPrefix(e.Request.URL, "data:image/svg+xml") { // how Chromium draws its own icon in a date field
				return
			}
			if u, err := url.Parse(e.Request.URL); err != nil || u.Host == "" || !slices.Contains(hosts, u.Host) {
				c.add("asks for %s", e.Request.URL)
			}
		case *runtime.EventExceptionThrown:
			c.add("exception: %s line %d", e.ExceptionDetails.Text, e.ExceptionDetails.LineNumber)
		case *log.EventEntryAdded:
			if acceptsRefusals && (strings.Contains(e.Entry.Text, "status of 400") || strings.Contains(e.Entry.Text, "status of 403") || strings.Contains(e.Entry.Text, "status of 409")) {
				return
			}
			if e.Entry.Level == log.EntryLevelError || e.Entry.Level == log.EntryLevelWarning {
				c.add("console: %s %s", e.Entry.Text, e.Entry.URL)
			}
		}
	}
}

func check(out, login, provider string, scripts, refusals bool, base string, paths []string) (n int, err error) {
	u, err := url.Parse(base)
	if err != nil {
		return 0, err
	}
	options := chromedp.DefaultExecAllocatorOptions[:]
	if os.Geteuid() == 0 { // as in a container, where Chromium cannot build its sandbox
		options = append(options, chromedp.NoSandbox)
	}
	if provider != "" {
		options = append(options, chromedp.IgnoreCertErrors)
	}
	ctx, cancel := chromedp.NewExecAllocator(context.Background(), options...)
	defer cancel()
	var c complaints
	ctx, cancel = chromedp.NewContext(ctx, chromedp.WithListener(c.newEventListener([]string{u.Host, provider}, refusals)))
	defer cancel()
	ctx, cancel = context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	if !scripts {
		if err := withoutScripts(ctx); err != nil {
			return 0, err
		}
	}
	if login != "" {
		name, password, _ := strings.Cut(login, ":")
		if err := chromedp.Do(ctx,
			chromedp.Navigate(base+"/login"),
			chromedp.SendKeys(chromedp.CSS(`input[name=username]`), name), chromedp.SendKeys(chromedp.CSS(`input[name=password]`), password+kb.Enter),
			chromedp.WaitVisible(chromedp.CSS(`#account`)),
		); err != nil {
			return 0, fmt.Errorf("log in: %w", err)
		}
	}
	if len(paths) == 0 {
		n, err := tell(ctx, out, base, os.Stdin)
		for _, what := range c.take() {
			err = errors.Join(err, errors.New("the browser complains: "+what))
		}
		return n, err
	}
	var errs []error
	for _, path := range paths {
		for _, width := range []int64{1280, 1150, 375} {
			for _, theme := range []string{"light", "dark"} {
				if width == 1150 && theme == "dark" { // this width is for the layout only
					continue
				}
				name := fmt.Sprintf("page%s-%d-%s.png", strings.NewReplacer("/", "-", ":", "-", "?", "-", "@", "-").Replace(path), width, theme)
				found, err := visit(ctx, base+path, width, theme, filepath.Join(out, name))
				for _, what := range append(found, c.take()...) {
					errs = append(errs, fmt.Errorf("%s, %d pixels, %s: %s", path, width, theme, what))
				}
				if err != nil {
					return n, errors.Join(append(errs, fmt.Errorf("%s: %w", path, err))...)
				}
				n++
			}
		}
	}
	return n, errors.Join(errs...)
}

// visit opens a page, or stays on the open one if address is empty. It keeps a picture of it, and
// returns what is wrong with it.
func visit(ctx context.Context, address string, width int64, theme, picture string) (found []string, err error) {
	if err := chromedp.Do(ctx,
		chromedp.EmulateViewport(width, 844),
		chromedp.Func(func(ctx context.Context, _ *chromedp.Target) error {
			_, err := chromedp.Call(ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
				Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: theme}},
			})
			return err
		}),
	); err != nil {
		return nil, err
	}
	if address != "" {
		if err := chromedp.Do(ctx, chromedp.Navigate(address)); err != nil {
			return nil, err
		}
	}
	if found, err = chromedp.Run(ctx, chromedp.Evaluate[[]string](look)); err != nil {
		return nil, err
	}
	png, err := chromedp.Run(ctx, chromedp.FullScreenshot(100))
	if err != nil {
		return found, err
	}
	missed, err := outOfReach(ctx)
	return append(found, missed...), errors.Join(err, os.WriteFile(picture, png, 0o644))
}

// outOfReach presses Tab as often as there are controls, and returns those that it
// did not come to. A date field takes four presses: day, month, year and its calendar.
func outOfReach(ctx context.Context) (missed []string, err error) {
	controls, err := chromedp.Run(ctx, chromedp.Evaluate[int](`controls().reduce((n, c) => n + (c.type === 'date' ? 4 : 1), 0)`))
	if err != nil {
		return nil, err
	}
	for range controls + 1 { // the page itself may take a turn
		if err := chromedp.Do(ctx, chromedp.KeyEvent(kb.Tab)); err != nil {
			return nil, err
		}
		if _, err := chromedp.Run(ctx, chromedp.Evaluate[int](`visited.add(document.activeElement).size`)); err != nil {
			return nil, err
		}
	}
	return chromedp.Run(ctx, chromedp.Evaluate[[]string](`controls().filter(c => !visited.has(c)).map(c => 'Tab does not reach ' + c.outerHTML.slice(0, 120))`))
}
