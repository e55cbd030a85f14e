package peers

import "time"

// ProbeTimeout limits optional waits on the path of a download, such as asking other members whether
// they hold a blob before fetching it from an upstream.
const ProbeTimeout = time.Second

// Patience holds the timeouts after which a node gives up on a peer and tries another.
type Patience struct {
	Answer  time.Duration // wait for a peer's response header, including dialling; default 4 s
	Gateway time.Duration // wait for a gateway's response header, as it may have to ask others; default 10 s
	Stall   time.Duration // how long a peer may send or accept no bytes; default 10 s
	Link    time.Duration // like Stall, for a peer in another zone that gossip sees as up; default 30 s
	Durable time.Duration // wait for a peer to store a whole blob durably; default 2 min
	Persist time.Duration // how long a response that has started may make no progress; default 5 min
	Repair  time.Duration // time that one reconcile pass may spend on repairs; default 10 min
	Delta   time.Duration // time to compute a delta, on top of a share of the blob's transfer time; default 2 s
	Pause   time.Duration // first back-off before sources are retried, doubling up to 16 times; default 250 ms
}

// WithDefaults returns p with the default of each timeout that is not set.
func WithDefaults(p Patience) Patience {
	set := func(d *time.Duration, def time.Duration) {
		if *d <= 0 {
			*d = def
		}
	}
	set(&p.Answer, 4*time.Second)
	set(&p.Gateway, 10*time.Second)
	set(&p.Stall, 10*time.Second)
	set(&p.Link, 3*p.Stall)
	set(&p.Durable, 2*time.Minute)
	set(&p.Persist, 5*time.Minute)
	set(&p.Repair, 10*time.Minute)
	set(&p.Delta, 2*time.Second)
	set(&p.Pause, 250*time.Millisecond)
	return p
}
