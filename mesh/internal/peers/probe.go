package peers

import (
	"bytes"
	"context"
	"io"
	"math/rand/v2"
	"net/http"
	"strconv"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
)

const (
	// SpeedProbePath is the route for arbitrary bytes that measure a link: POST takes them, and GET sends them.
	SpeedProbePath = "/blobs/probe"
	// MinSpeedProbeSize makes a probe outlast the first round trips of a connection.
	MinSpeedProbeSize = 64 << 10

	maxUplinkProbeSize   = 4 << 20
	maxDownlinkProbeSize = 64 << 20
)

// sendProbe reports whether node answers size bytes before ctx ends. A refusal counts as an answer.
func (c *Client) sendProbe(ctx context.Context, node string, size int) bool {
	_, _ = peer.Do(ctx, c.client, peer.Request{Node: node, Path: SpeedProbePath, Body: bytes.NewReader(make([]byte, size))})
	return ctx.Err() == nil
}

// ServeUplinkProbe discards the body of a probe.
func ServeUplinkProbe(w http.ResponseWriter, r *http.Request) error {
	body := NewCopyRequestBody(w, r, ProbeTimeout)
	defer body.Finish(w)
	_, err := io.Copy(io.Discard, io.LimitReader(body, maxUplinkProbeSize))
	return err
}

// MeasureDownlink reads up to size bytes from node, and returns the bytes per second.
func (c *Client) MeasureDownlink(ctx context.Context, node string, size int64, timeout time.Duration) int64 {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	url := "https://" + node + SpeedProbePath + "?size=" + strconv.FormatInt(min(size, maxDownlinkProbeSize), 10)
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return 0
	}
	began := time.Now()
	resp, err := c.Do(req)
	if err != nil {
		return 0
	}
	defer resp.Body.Close()
	received, _ := io.Copy(io.Discard, resp.Body) // after the timeout, the bytes so far count
	return int64(float64(received) / max(time.Since(began), time.Millisecond).Seconds())
}

// ServeDownlinkProbe sends as many arbitrary bytes as the request asks for.
func (c *Client) ServeDownlinkProbe(w http.ResponseWriter, r *http.Request) error {
	size, err := strconv.ParseInt(r.URL.Query().Get("size"), 10, 64)
	if err != nil || size < 0 || size > maxDownlinkProbeSize {
		return oci.ErrSizeInvalid.Because("a probe has at most %d bytes", maxDownlinkProbeSize)
	}
	w.Header().Set("Content-Length", strconv.FormatInt(size, 10))
	content := io.LimitReader(rand.NewChaCha8([32]byte{}), size)
	_, _ = io.CopyBuffer(NewDeadlineWriter(w, c.self.Timeouts.Stall), content, make([]byte, CopyBufferSize)) // the peer may stop early
	return nil
}
