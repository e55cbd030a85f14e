// Package tlsbatch sends the TLS records of a large write together. crypto/tls passes each record of 16 KiB to the kernel
// alone, which costs the sender a system call and the receiver a wake-up.
//
//	conn.go     the connection below TLS, which gathers the records
//	writers.go  the writers above TLS, which announce how many bytes are coming
//
// The record that completes the announced bytes sends the batch. So TLS sees each error, and its deadlines and Close
// work as usual. HTTP/2 can stop in the middle of a write to wait for the receiver's window; a timer then sends the batch.
package tlsbatch
