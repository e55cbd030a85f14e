package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/internal/backoff"
)

const (
	// nodeStartupTimeout is short, because systemctl has already waited for the node's readiness.
	nodeStartupTimeout = 3 * time.Second
	// siteStartupTimeout leaves time for the enrolment, which begins when the node is ready.
	siteStartupTimeout  = 10 * time.Second
	startupPollInterval = 200 * time.Millisecond
	// startupProbeTimeout limits the requests of one poll.
	startupProbeTimeout = 3 * time.Second
)

// Startup is the state of the service's node after its start.
type Startup struct {
	Message   string // the state, with the node's own words for the cause
	IsWorking bool   // the node is ready, and a site is in contact with its centre
	IsRefused bool   // the centre has rejected the site, so waiting does not help
}

// IsRunning reports whether the service's node answers.
func IsRunning(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, startupProbeTimeout)
	defer cancel()
	_, _, err := fetchReadiness(ctx)
	return err == nil
}

// AwaitStartup waits some seconds until the service's node works, and returns its last state. If the node was running
// before it got a new token, a refusal may be that of the old token, and does not count.
func AwaitStartup(ctx context.Context, f MachineFile, mayHaveOldToken bool) Startup {
	timeout := nodeStartupTimeout
	if f.isForSite() {
		timeout = siteStartupTimeout
	}

	deadline := time.Now().Add(timeout)
	for {
		state := probeStartup(ctx, f.isForSite())
		if state.IsRefused && mayHaveOldToken {
			state = Startup{Message: state.Message + "; that may be the answer to the earlier token: to try the new one now, run systemctl restart flotilla"}
		}

		isFinal := state.IsWorking || state.IsRefused
		if isFinal || time.Now().After(deadline) {
			return state
		}
		if !backoff.Sleep(ctx, startupPollInterval) {
			return state
		}
	}
}

func probeStartup(ctx context.Context, isSite bool) Startup {
	ctx, cancel := context.WithTimeout(ctx, startupProbeTimeout)
	defer cancel()

	remote, checks, err := fetchReadiness(ctx)
	switch {
	case err != nil:
		return Startup{Message: fmt.Sprintf("the node does not answer (%v): see journalctl -u flotilla", err)}
	case checks.Read != "ok":
		return Startup{Message: "the node is not ready yet: " + checks.Read + "; it keeps trying; to see its state, run systemctl status flotilla"}
	case checks.Write != "ok":
		return Startup{Message: "the node is still read-only: " + checks.Write + "; see flotilla status"}
	case !isSite:
		return Startup{Message: "The node is ready.", IsWorking: true}
	}

	status, err := remote.Client().EdgeStatus(ctx)
	if err != nil {
		return Startup{Message: fmt.Sprintf("the state of the site is unknown (%v): see flotilla edge status", err)}
	}
	return judgeSite(status)
}

func judgeSite(status admin.EdgeStatus) Startup {
	state := "the site is " + status.State + ": " + cmp.Or(status.Problem, "the centre has not answered yet")
	switch {
	case status.Refused, status.State == admin.EdgeRevoked:
		return Startup{Message: state, IsRefused: true}
	case status.State == admin.EdgeEnrolling, status.State == admin.EdgeDisconnected:
		return Startup{Message: state + "; it keeps trying; to see its state, run flotilla edge status"}
	case status.State == admin.EdgeFailing, status.State == admin.EdgeHeld:
		return Startup{Message: state + "; see flotilla edge status"}
	}
	return Startup{Message: "The site is enrolled as " + status.Name + ".", IsWorking: true}
}

// readiness has the checks of /readyz, each "ok" or a reason.
type readiness struct{ Read, Write string }

// fetchReadiness makes a new connection each time, because only a node that listens shows whether it has TLS.
func fetchReadiness(ctx context.Context) (*cli.Remote, readiness, error) {
	remote, isFound := cli.ConnectToService(ctx)
	if !isFound {
		return nil, readiness{}, errors.New("FLOTILLA_LISTEN names no fixed address of this machine")
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, remote.Server+"/readyz?write", nil)
	if err != nil {
		return nil, readiness{}, err
	}
	resp, err := remote.Do(req)
	if err != nil {
		return nil, readiness{}, err
	}
	defer resp.Body.Close()

	var body struct{ Checks readiness }
	err = json.NewDecoder(resp.Body).Decode(&body)
	if err != nil || body.Checks.Read == "" {
		return nil, readiness{}, errors.New("another program answers at " + remote.Server)
	}
	return remote, body.Checks, nil
}
