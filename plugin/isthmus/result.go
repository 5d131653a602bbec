package isthmus

// result is how a query ended.
type result uint8

const (
	resultAnswer result = iota
	resultNoData
	resultNXDomain
	resultServFail
	resultRefused
	resultFormErr
	resultFallthrough
	resultCount // the number of results
)

// resultNames are the values of the result in metrics and metadata.
var resultNames = [resultCount]string{"answer", "nodata", "nxdomain", "servfail", "refused", "formerr", "fallthrough"}

// noDataIfExists returns the result for a name without records. Such a name exists if there are names below it: it is
// an empty non-terminal (RFC 8020).
func noDataIfExists(exists bool) result {
	if exists {
		return resultNoData
	}
	return resultNXDomain
}
