package client

import (
	"context"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/internal/transfer"
	"github.com/flotilla-registry/flotilla/internal/backoff"
)

const (
	firstPacePause = 10 * time.Millisecond
	maxPacePause   = time.Second
	// paceTimeout limits each question to the node.
	paceTimeout = 10 * time.Second
	// maxUnansweredQuestions in a row show a proxy that buffers the request.
	maxUnansweredQuestions = 8
)

// uploadPacer keeps an upload from running further ahead of its node than it can send again. The buffers of the sockets
// and of a proxy can hold more than that, and a break loses them.
type uploadPacer struct {
	call *resumableCall

	confirmed  int64 // bytes that the node has read, or is assumed to have
	unanswered int
	pause      time.Duration
}

// slowDown precedes a read of the source at offset. window is how many bytes before it are kept. The wait is short, because
// only the next write shows a broken connection.
func (p *uploadPacer) slowDown(offset, window int64) {
	if offset-p.confirmed <= window*3/4 || p.unanswered >= maxUnansweredQuestions {
		return
	}

	ctx, cancel := context.WithTimeout(p.call.ctx, paceTimeout)
	defer cancel()
	point, err := callJSON[admin.ResumePoint](ctx, p.call.client, request{method: http.MethodGet, path: transfer.Path, transferID: p.call.id})
	if err != nil { // a load balancer may have chosen another node
		p.unanswered++
		p.confirmed = offset - window/2
		return
	}
	p.unanswered = 0
	p.confirmed = point.Sent
	if offset-p.confirmed <= window/2 {
		p.pause = 0
		return
	}

	p.pause = min(max(2*p.pause, firstPacePause), maxPacePause)
	backoff.Sleep(p.call.ctx, p.pause)
}
