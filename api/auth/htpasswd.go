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

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/textfile"
)

// A htpasswd file is looked at again when it is needed and a second has passed.
const (
	fileInterval = time.Second
	maxFile      = 1 << 20
)

// htpasswd is a file of names and bcrypt hashes, as Apache's htpasswd -B writes it.
// An invalid line is ignored and does not affect the others. While the file cannot
// be read, its previous content counts.
type htpasswd struct {
	path string
	log  *slog.Logger

	latest atomic.Pointer[fileAccounts]

	looking sync.Mutex // held while the file is read
	looked  time.Time
	bytes   []byte // as seen last, or why it could not be read
}

type fileAccounts struct {
	byName   map[string]*account
	highest  int                // cost of the dearest hash
	problems []settings.Problem // lines that do not count; no text holds a name or a hash
	unread   error              // why the file cannot be read now
}

func openHtpasswd(path string, now time.Time, log *slog.Logger) (*htpasswd, error) {
	h := &htpasswd{path: path, log: log, looked: now}
	if err := h.look(); err != nil {
		return nil, err
	}
	return h, nil
}

func (h *htpasswd) accounts(now time.Time) map[string]*account { return h.current(now).byName }

func (h *htpasswd) highestCost(now time.Time) int { return h.current(now).highest }

// current returns the accounts of the file, which one caller a second reads
// while the others take what is there.
func (h *htpasswd) current(now time.Time) *fileAccounts {
	if h.looking.TryLock() {
		defer h.looking.Unlock()
		if since := now.Sub(h.looked); since >= fileInterval || since < 0 {
			h.looked = now
			if err := h.look(); err != nil {
				h.log.Error("cannot read the htpasswd file; its previous accounts stay valid", "error", err)
			}
		}
	}
	return h.latest.Load()
}

// look reads the file, and makes it count if it is another one. A failure is an
// error once only.
func (h *htpasswd) look() error {
	b, err := readFile(h.path)
	if err != nil {
		b = []byte(err.Error()) // so that the same failure is not told again
	}
	if h.bytes != nil && bytes.Equal(b, h.bytes) {
		return nil
	}
	h.bytes = b
	if err != nil {
		err = fmt.Errorf("htpasswd file: %w", err)
		if old := h.latest.Load(); old != nil {
			now := *old
			now.unread = err
			h.latest.Store(&now)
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

// notes tells an operator what to mend in the file.
func (h *htpasswd) notes(now time.Time) (lines []string) {
	f := h.current(now)
	if f.unread != nil {
		lines = append(lines, fmt.Sprintf("%v; its previous accounts stay valid until the file can be read", f.unread))
	}
	if len(f.problems) > 0 {
		lines = append(lines, "the htpasswd file has invalid lines, which are ignored: "+new(settings.Source).Format(f.problems))
	}
	return lines
}

func readFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxFile+1))
	if err == nil && len(b) > maxFile {
		err = fmt.Errorf("larger than %d bytes", maxFile)
	}
	return b, err
}

// parseHtpasswd reads "name:hash" lines, with or without blanks around; empty
// lines and those that begin with "#" say nothing. An account with two hashes has
// none: nothing tells which of them was to go.
func parseHtpasswd(b []byte) *fileAccounts {
	all := &fileAccounts{byName: map[string]*account{}}
	lines := map[string]int{} // of each name
	n := 0
	for line := range strings.Lines(string(textfile.Decode(b))) {
		n++
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		name, acc, err := parseHtpasswdLine(line)
		if err == nil && lines[name] > 0 {
			if old := all.byName[name]; old != nil && bytes.Equal(old.hash, acc.hash) {
				continue
			}
			delete(all.byName, name)
			err = fmt.Errorf("line %d has the same name and another hash; both lines are ignored until you remove one", lines[name])
		}
		if err != nil {
			all.problems = append(all.problems, settings.Problem{Path: "line " + strconv.Itoa(n), Text: err.Error()})
			continue
		}
		lines[name] = n
		all.byName[name] = acc
		all.highest = max(all.highest, acc.cost)
	}
	return all
}

// parseHtpasswdLine reads one line. Errors tell neither name nor hash.
func parseHtpasswdLine(line string) (name string, acc *account, err error) {
	name, hash, ok := strings.Cut(line, ":")
	if !ok {
		return "", nil, errors.New("must be NAME:HASH")
	}
	name, hash = strings.TrimSpace(name), strings.TrimSpace(hash)
	if !validLogin(name) {
		return "", nil, fmt.Errorf("invalid name: %s", loginGrammar)
	}
	cost, err := hashCost(hash)
	if err != nil {
		return "", nil, fmt.Errorf("%w; make it with htpasswd -B", err)
	}
	sum := sha256.Sum256([]byte(name + ":" + hash))
	return name, &account{
		kind: File, hash: []byte(hash), cost: cost,
		generation: "f" + hex.EncodeToString(sum[:8]), // the same at every node with the same line
	}, nil
}
