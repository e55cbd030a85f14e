// Package progress lets an HTTP request take as long as its work does, and still fail if the server
// hangs. The code that works calls [Begin] and [Set] with the request's context. [Serve] sends a report
// each second in which the work has advanced, and [Do] gives up after a time without any. The reports
// also keep a proxy from closing the connection as idle.
//
//	tracker.go  what the working code calls
//	server.go   sends reports and the response
//	client.go   receives them
//
// A client asks for reports with the header "Flotilla-Progress: 1". Without it, and for a short
// response that is ready before the first report, nothing changes. Otherwise the status is 200, the
// Content-Type is [ContentType], and the body is a series of frames, each a line of JSON:
//
//	{"progress":{"step":"...","done":1,"total":4}}  a report, at any point
//	{"status":200,"header":{...}}                   the real status and header, once
//	{"data":123}                                    so many bytes of the real body follow the line
//	{"end":true}                                    the real body is complete
//
// Informational responses would be simpler, but not every proxy passes them on.
package progress
