package admission

import (
	"net/netip"
	"sync"
)

// Weight is an amount of the resources that requests use.
type Weight struct {
	Bytes int64 // memory
	Files int64 // file descriptors
}

func (w Weight) plus(o Weight) Weight  { return Weight{w.Bytes + o.Bytes, w.Files + o.Files} }
func (w Weight) minus(o Weight) Weight { return Weight{w.Bytes - o.Bytes, w.Files - o.Files} }
func (w Weight) exceeds(o Weight) bool { return w.Bytes > o.Bytes || w.Files > o.Files }

// Client identifies the requests that have one share of the budget.
type Client struct {
	Account string
	Address netip.Addr // set only without an account
	// IsUnidentified marks requests whose credentials have not been checked. They have their own share, so
	// that an account can log in from an address whose anonymous requests are refused.
	IsUnidentified bool
}

// Budget limits the resources that all requests together may use. It is safe for concurrent use.
type Budget struct {
	total Weight

	mu   sync.Mutex // guards the fields below, and those of all leases
	free Weight
	held map[Client]Weight // only clients with a request in progress
}

// NewBudget returns an unused budget.
func NewBudget(total Weight) *Budget {
	return &Budget{total: total, free: total, held: map[Client]Weight{}}
}

// Lease is the part of a Budget that one request holds. The zero value belongs to no budget, and is granted everything.
type Lease struct {
	budget *Budget
	client Client
	weight Weight // zero after Release
}

// Admit returns a lease of the positive weight w, or false if that exceeds the client's share. The caller must
// release the lease.
func (b *Budget) Admit(client Client, w Weight) (Lease, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.tryCharge(client, b.capWeight(w)) {
		return Lease{}, false
	}
	return Lease{b, client, w}, true
}

// capWeight returns what a request of weight w is charged. The cap is below half of the budget, so that even a
// small node serves every valid request, and above a third, so that it serves only one such request at a time.
func (b *Budget) capWeight(w Weight) Weight {
	return Weight{min(w.Bytes, b.total.Bytes/5*2), w.Files}
}

// tryCharge adds w to what client holds, unless that would be more than remains free. The caller holds b.mu.
func (b *Budget) tryCharge(client Client, w Weight) bool {
	held := b.held[client].plus(w)
	free := b.free.minus(w)
	if held.Bytes > free.Bytes || (w.Files > 0 && held.Files > free.Files) {
		return false
	}
	b.held[client] = held
	b.free = free
	return true
}

// refund takes w off what client holds. The caller holds b.mu.
func (b *Budget) refund(client Client, w Weight) {
	b.free = b.free.plus(w)
	if held := b.held[client].minus(w); held == (Weight{}) {
		delete(b.held, client)
	} else {
		b.held[client] = held
	}
}

// TryAssign moves the lease to the share of client, and reports whether it fits there.
func (l *Lease) TryAssign(client Client) bool {
	b := l.budget
	if b == nil {
		return true
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if client == l.client || l.weight == (Weight{}) {
		return true
	}
	w := b.capWeight(l.weight)
	held := b.held[client].plus(w)
	if held.exceeds(b.free) {
		return false
	}
	b.refund(l.client, w)
	b.held[client], b.free, l.client = held, b.free.minus(w), client
	return true
}

// TryGrow adds bytes to the lease, and reports whether they fit into the client's share.
func (l *Lease) TryGrow(bytes int64) bool { return l.resize(bytes, false) }

// TryGrowIfAmple is TryGrow for memory that only makes a request faster. It fails once a sixteenth of the
// budget is in use.
func (l *Lease) TryGrowIfAmple(bytes int64) bool { return l.resize(bytes, true) }

// Shrink returns bytes by which the lease has grown.
func (l *Lease) Shrink(bytes int64) { l.resize(-bytes, false) }

func (l *Lease) resize(bytes int64, isOptional bool) bool {
	b := l.budget
	if b == nil {
		return true
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if l.weight == (Weight{}) || (isOptional && b.total.Bytes-b.free.Bytes > b.total.Bytes/16) {
		return false
	}
	resized := l.weight.plus(Weight{Bytes: bytes})
	before := b.capWeight(l.weight)
	after := b.capWeight(resized)
	if !after.exceeds(before) {
		b.refund(l.client, before.minus(after))
	} else if !b.tryCharge(l.client, after.minus(before)) {
		return false
	}
	l.weight = resized
	return true
}

// Release returns all that the lease holds. The lease cannot grow afterwards.
func (l *Lease) Release() {
	if b := l.budget; b != nil {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.refund(l.client, b.capWeight(l.weight))
		l.weight = Weight{}
	}
}
