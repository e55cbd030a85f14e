package peers

// RepairHeader marks a transfer that no client waits for. Its value is the Cause.
const RepairHeader = "Flotilla-Repair"

// SenderHeader marks a PUT from a node that understands status 202. Its value is the sender's
// ID, but the receiver trusts only the identity of the TLS connection. Version 0.10.0 requires it for that status.
const SenderHeader = "Flotilla-Node"

// DeltaOfferHeader on a PUT says that the sender can provide a delta instead of the blob. Its value
// is the quoted repository of the push: the receiver needs it to find bases, because no manifest may
// reference the blob yet.
const DeltaOfferHeader = "Flotilla-Delta-Offer"

// ackHeader on a request asks the receiver to acknowledge the body while it arrives. On a "102 Processing", it has the
// number of bytes read so far. The sender's own count includes megabytes in socket buffers.
const ackHeader = "Flotilla-Acknowledge"
