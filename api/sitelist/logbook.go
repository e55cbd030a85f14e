package sitelist

// LogbookPath takes a LogbookUpload with PUT, and returns 204. It answers 429 unless a ReportResponse has asked for it.
// Version 0.10.0 never asks.
const LogbookPath = "/flotilla/v1/edge/logbook"

// MaxLogbookBytes limits the JSON of a LogbookUpload.
const MaxLogbookBytes = 32 << 10

// LogbookUpload has the entries of a site's logbook that follow ReportResponse.LogbookAfter.
type LogbookUpload struct {
	Entries []byte `json:"entries"` // in flotilla's own format
}
