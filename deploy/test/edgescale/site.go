package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// These are the timeouts and delays of a real site.
const (
	connectTimeout  = 20 * time.Second
	responseTimeout = 20 * time.Second
	firstRetryDelay = 2 * time.Second
	maxRetryDelay   = 5 * time.Minute
)

var errEndedEarly = errors.New("the node ended the poll early")

// site enrols, polls and reports like a real one, over a connection of its own. It verifies its lists,
// but copies no image.
type site struct {
	name, secret string
	baseURL      string
	transport    *http.Transport
	state        atomic.Pointer[siteState]

	lastReport atomic.Pointer[sitelist.Report]
	hasLogbook atomic.Bool

	// Only follow uses these fields.
	isEnrolled bool
	list       sitelist.List
	retryAfter time.Duration // that the last answer asked for
}

// siteState is the part of a site's state that the simulation may read.
type siteState struct {
	changingDigest string // of changingRepo in the site's list
	blocks         int
	hasReported    bool  // since the last change or failure
	err            error // of the last request
}

func (s siteState) isSettled() bool { return s.hasReported }

// newSite returns a site whose connections go to a random node that is up, as behind a load balancer.
func newSite(name string, config *tls.Config, addresses []string) *site {
	config = config.Clone()
	config.ClientSessionCache = tls.NewLRUClientSessionCache(1)
	dialer := &net.Dialer{Timeout: connectTimeout, KeepAlive: -1}
	s := &site{name: name, secret: sitelist.NewSecret(), baseURL: "https://" + addresses[0], transport: &http.Transport{
		TLSClientConfig: config, ForceAttemptHTTP2: true, TLSHandshakeTimeout: connectTimeout, IdleConnTimeout: 30 * time.Second,
		HTTP2: &http.HTTP2Config{MaxEncoderHeaderTableSize: sitelist.HeaderTableSize},
		DialContext: func(ctx context.Context, network, _ string) (conn net.Conn, err error) {
			for _, i := range rand.Perm(len(addresses)) {
				if conn, err = dialer.DialContext(ctx, network, addresses[i]); err == nil {
					break
				}
			}
			return conn, err
		},
	}}
	s.state.Store(&siteState{})
	return s
}

// followCentre runs the site until ctx ends. While it connects, it takes a place in connecting.
func (s *site) followCentre(ctx context.Context, token string, connecting chan struct{}) {
	var delay time.Duration
	for ctx.Err() == nil {
		isConnecting := !s.state.Load().hasReported
		if isConnecting {
			connecting <- struct{}{}
		}
		err := s.pollAndReport(ctx, token)
		if isConnecting {
			<-connecting
		}
		if err == nil {
			delay = 0
			continue
		}
		s.publishState(false, err)
		delay = min(max(firstRetryDelay, delay*3/2), maxRetryDelay)
		select {
		case <-ctx.Done():
		case <-time.After(delay/2 + rand.N(delay/2) + s.retryAfter):
		}
	}
}

func (s *site) publishState(hasReported bool, err error) {
	image, _ := s.list.Find(sitelist.Name{Repo: changingRepo, Tag: listedTag})
	s.state.Store(&siteState{changingDigest: string(image.Digest), blocks: len(s.list.Directed().Blocks), hasReported: hasReported, err: err})
}

// pollAndReport makes one poll. After a failure, that does not wait, and the site reports again.
func (s *site) pollAndReport(ctx context.Context, token string) error {
	if !s.isEnrolled {
		request := sitelist.EnrolRequest{Token: token, Name: s.name, MeshID: s.name, SecretHash: sitelist.HashSecret(s.secret)}
		if _, err := s.call(ctx, http.MethodPost, sitelist.EnrolPath, request, 0); err != nil {
			return err
		}
		s.isEnrolled = true
	}
	var wait time.Duration
	if s.state.Load().hasReported {
		wait = sitelist.DefaultWait
	}
	start := time.Now()
	path := fmt.Sprintf("%s?%s=%s&%s=%s", sitelist.ListPath, sitelist.HaveParameter, s.list.Hash, sitelist.WaitParameter, wait)
	path += "&" + sitelist.DirectivesParameter + "=" + s.list.Directed().Hash
	body, err := s.call(ctx, http.MethodGet, path, nil, wait)
	switch {
	case err != nil:
		return err
	case len(body) > 0:
		if err := s.acceptList(body); err != nil {
			return err
		}
	case time.Since(start) < wait:
		return errEndedEarly
	case wait > 0:
		return nil
	}
	report := sitelist.Report{Instance: s.name, Version: "simulated", Complete: s.list.Hash, Current: s.list.Hash, Disk: sitelist.Disk{Total: 1 << 36, Free: 1 << 35}}
	report = report.WithDirectives(s.list)
	report.Running = sitelist.RunningSummary{Images: listedImages, Held: listedImages, Machines: 1, UsingMesh: 1}
	if s.hasLogbook.Load() {
		report.Logbook = fmt.Sprint("5eed5eed-", time.Now().Unix())
	}
	var runs sitelist.Runs
	for _, image := range s.list.Images {
		runs.Ready = append(runs.Ready, sitelist.RunID(image.Digest))
	}
	report = withRuns(report, runs)
	if _, err := s.call(ctx, http.MethodPut, sitelist.ReportPath, report, 0); err != nil {
		return err
	}
	s.lastReport.Store(&report)
	s.publishState(true, nil)
	return nil
}

func withRuns(report sitelist.Report, runs sitelist.Runs) sitelist.Report {
	report.Runs = new(runs.Limit())
	report.RunsHash = report.Runs.ComputeHash()
	return report
}

// reportPods repeats the last report, with all images unready if isCrashing. It may run beside followCentre.
func (s *site) reportPods(ctx context.Context, isCrashing bool) error {
	report := *s.lastReport.Load()
	if isCrashing {
		report = withRuns(report, sitelist.Runs{Unready: report.Runs.Ready})
	}
	return s.put(ctx, sitelist.ReportPath, report)
}

// put sends content as JSON. Unlike call, it may run beside followCentre.
func (s *site) put(ctx context.Context, path string, content any) error {
	body, err := json.Marshal(content)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPut, s.baseURL+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.SetBasicAuth(sitelist.Credentials(s.name, s.secret))
	resp, err := s.transport.RoundTrip(req)
	if err != nil {
		return err
	}
	_, err = readSuccess(resp)
	return err
}

func (s *site) acceptList(body []byte) error {
	received, err := sitelist.Decode(bytes.NewReader(body))
	if err != nil {
		return err
	}
	list, err := sitelist.Patch(s.list, received)
	if err != nil {
		return err
	}
	if list.Index < s.list.Index {
		return fmt.Errorf("list number %d follows number %d", list.Index, s.list.Index)
	}
	s.list = list
	s.publishState(false, nil)
	return nil
}

// call sends one request, with content as JSON unless it is nil, and returns the body of the answer.
func (s *site) call(ctx context.Context, method, path string, content any, wait time.Duration) (body []byte, err error) {
	ctx, cancel := context.WithTimeout(ctx, wait+responseTimeout)
	defer cancel()
	s.retryAfter = 0
	if content != nil {
		if body, err = json.Marshal(content); err != nil {
			return nil, err
		}
	}
	req, err := http.NewRequestWithContext(ctx, method, s.baseURL+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	if s.isEnrolled {
		req.SetBasicAuth(sitelist.Credentials(s.name, s.secret))
	}
	resp, err := s.transport.RoundTrip(req)
	if err != nil {
		s.transport.CloseIdleConnections()
		return nil, err
	}
	seconds, _ := strconv.Atoi(resp.Header.Get("Retry-After")) // 0 without the header
	s.retryAfter = time.Duration(seconds) * time.Second
	return readSuccess(resp)
}

// statusError is a response whose status is not 2xx.
type statusError struct {
	error
	status int
}

// readSuccess returns the body of a response, or an error unless its status is 2xx.
func readSuccess(resp *http.Response) ([]byte, error) {
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode/100 != 2 {
		err = statusError{fmt.Errorf("%s %s: %s: %s", resp.Request.Method, resp.Request.URL, resp.Status, body), resp.StatusCode}
	}
	return body, err
}
