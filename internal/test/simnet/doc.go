// Package simnet runs a test in simulated time, on a network in memory. A slow machine then cannot end a timeout, and
// waiting is nearly free. Raft, TLS, HTTP and files are real. The order of goroutines is not deterministic.
//
//	func TestSilentPeer(t *testing.T) {
//		t.Parallel()
//		simnet.Run(t, func(t *testing.T) {
//			network := simnet.Of(t)
//			server := network.Host("b").StartServer(handler)
//			client := network.Host("a").Client()
//			network.Hold("a", "b")
//			...
//		})
//	}
//
// With TEST_SOCKETS=1, the same tests run on loopback sockets and the wall clock. Links can be cut, held and
// delayed there too. A test that uses [RunSimulated] in place of Run stays in simulated time. Run fails a test that
// takes more than ten simulated minutes.
//
// SetAddresses makes a host a machine with addresses, routes and a resolver of its own. Like SetBandwidth and StartService,
// it needs RunSimulated. CheckSilence is the test that every outgoing client must pass.
//
// # Rules inside Run
//
// The clock of testing/synctest moves only while every goroutine waits on a channel, a timer or this network.
//
//   - Call t.Run and t.Parallel outside Run.
//   - Open no real socket, and share no channel or HTTP client with another test.
//   - A goroutine that waits for a sync.Mutex stops the clock, so the holder must not wait for the network or a timer. Run
//     then fails the test, and prints the goroutines. Use a lock.Mutex.
//   - A loop must sleep or use the network. Computing takes no time, so two readings of the clock can be equal.
//   - The clock starts at today's date, but the kernel dates files by the wall clock.
//   - Every goroutine must end with the test. Run closes the connections that are left.
//
// The package is not internal, because the tests of all top-level directories use it.
package simnet
