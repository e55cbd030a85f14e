package auth

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// The htpasswd file is reloaded on use, at most once per htpasswdReloadInterval.
const (
	htpasswdReloadInterval = time.Second
	maxHtpasswdSize        = 1 << 20
)

// htpasswdFile provides the accounts in a file of names and bcrypt hashes, as written by Apache's
// htpasswd -B. Invalid lines are ignored. While the file cannot be read, its previous content stays
// in effect.
type htpasswdFile struct {
	path string
	log  *slog.Logger

	latest atomic.Pointer[htpasswdAccounts]

	reloadMu    sync.Mutex // guards lastReload and lastContent
	lastReload  time.Time
	lastContent []byte // the file's content at the last reload, or the text of the read error
}

type htpasswdAccounts struct {
	byName      map[string]*account
	highestCost int                // highest bcrypt cost in the file
	problems    []settings.Problem // ignored lines; the messages contain no names or hashes
	readErr     error              // why the last reload failed; nil if it succeeded
}

func openHtpasswd(path string, now time.Time, log *slog.Logger) (*htpasswdFile, error) {
	h := &htpasswdFile{path: path, log: log, lastReload: now}
	if err := h.reload(); err != nil {
		return nil, err
	}
	return h, nil
}

func (h *htpasswdFile) accounts(now time.Time) map[string]*account { return h.reloadIfDue(now).byName }

func (h *htpasswdFile) highestCost(now time.Time) int { return h.reloadIfDue(now).highestCost }

// reloadIfDue returns the file's accounts, and first reloads them if the interval has passed.
// Concurrent callers do not wait for a reload, and get the previous accounts.
func (h *htpasswdFile) reloadIfDue(now time.Time) *htpasswdAccounts {
	if h.reloadMu.TryLock() {
		defer h.reloadMu.Unlock()
		if since := now.Sub(h.lastReload); since >= htpasswdReloadInterval || since < 0 {
			h.lastReload = now
			if err := h.reload(); err != nil {
				h.log.Error("cannot read the htpasswd file; its previous accounts stay valid", "error", err)
			}
		}
	}
	return h.latest.Load()
}

// reload reads the file and parses it if it has changed. If the same read error occurs several times in a
// row, only the first call returns it.
func (h *htpasswdFile) reload() error {
	b, err := readFileWithSizeLimit(h.path)
	if err != nil {
		b = []byte(err.Error()) // remember the error, so that it is reported only once
	}
	if h.lastContent != nil && bytes.Equal(b, h.lastContent) {
		return nil
	}
	h.lastContent = b
	if err != nil {
		err = fmt.Errorf("htpasswd file: %w", err)
		if old := h.latest.Load(); old != nil {
			updated := *old
			updated.readErr = err
			h.latest.Store(&updated)
		}
		return err
	}
	accounts := parseHtpasswd(b)
	h.latest.Store(accounts)
	if len(accounts.problems) > 0 {
		h.log.Error("ignoring invalid lines of the htpasswd file", "file", h.path, "lines", new(settings.Source).Format(accounts.problems))
	}
	return nil
}

// statusWarnings describes a read error and invalid lines for the operator.
func (h *htpasswdFile) statusWarnings(now time.Time) (lines []string) {
	f := h.reloadIfDue(now)
	if f.readErr != nil {
		lines = append(lines, fmt.Sprintf("%v; its previous accounts stay valid until the file can be read", f.readErr))
	}
	if len(f.problems) > 0 {
		lines = append(lines, "the htpasswd file has invalid lines, which are ignored: "+new(settings.Source).Format(f.problems))
	}
	return lines
}

func readFileWithSizeLimit(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxHtpasswdSize+1))
	if err == nil && len(b) > maxHtpasswdSize {
		err = fmt.Errorf("larger than %d bytes", maxHtpasswdSize)
	}
	return b, err
}

// parseHtpasswd parses NAME:HASH lines, ignoring surrounding whitespace, empty lines and lines that
// start with "#". A name that appears with two different hashes is dropped, because it is unclear
// which one should be valid.
func parseHtpasswd(b []byte) *htpasswdAccounts {
	all := &htpasswdAccounts{byName: map[string]*account{}}
	lineByName := map[string]int{}
	lineNumber := 0
	for line := range strings.Lines(string(textfile.Normalize(b))) {
		lineNumber++
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		name, acc, err := parseHtpasswdLine(line)
		if err == nil && lineByName[name] > 0 {
			if old := all.byName[name]; old != nil && bytes.Equal(old.hash, acc.hash) {
				continue
			}
			delete(all.byName, name)
			err = fmt.Errorf("line %d has the same name and another hash; both lines are ignored until you remove one", lineByName[name])
		}
		if err != nil {
			all.problems = append(all.problems, settings.Problem{Path: "line " + strconv.Itoa(lineNumber), Text: err.Error()})
			continue
		}
		lineByName[name] = lineNumber
		all.byName[name] = acc
		all.highestCost = max(all.highestCost, acc.bcryptCost)
	}
	return all
}

// parseHtpasswdLine parses one line. Its errors contain neither the name nor the hash.
func parseHtpasswdLine(line string) (name string, acc *account, err error) {
	name, hash, ok := strings.Cut(line, ":")
	if !ok {
		return "", nil, errors.New("must be NAME:HASH")
	}
	name = strings.TrimSpace(name)
	hash = strings.TrimSpace(hash)
	if !isHtpasswdName(name) {
		return "", nil, fmt.Errorf("invalid name: %s", htpasswdNameHint)
	}
	cost, err := parseBcryptCost(hash)
	if err != nil {
		return "", nil, fmt.Errorf("%w; make it with htpasswd -B", err)
	}
	sum := sha256.Sum256([]byte(name + ":" + hash))
	return name, &account{
		kind: admin.FileAccount, hash: []byte(hash), bcryptCost: cost,
		generation: "f" + hex.EncodeToString(sum[:8]), // equal on all nodes that have this line, so they accept each other's tokens
	}, nil
}
