package record

import (
	"bytes"
	"fmt"
	"regexp"
	"strconv"

	"cistern/gossip/metadata"
)

// A record's ID is the value of [HeaderID]:
//
//	mqtt/0/5f0c2a91d3e4/3.8b17e0c2f1aa/1204
//	└────── log ──────┘ └── branch ──┘ offset
//
// A log keeps its name through elections, moves to other sites and copies of its disk. A branch holds the records of
// one leader epoch. Its random part separates copies of a disk, which continue with the same epochs and offsets.

// nameBits selects the part of a random number that goes into a name.
const nameBits = 1<<48 - 1

// LogName returns the first part of the IDs of a log's records. seed is random.
func LogName(p metadata.PartitionID, seed int64) string {
	return fmt.Sprintf("%s/%d/%012x", metadata.Origin(p.Stream), p.Partition, seed&nameBits)
}

// BranchName returns the second part of the IDs of a leader epoch's records. seed is random.
func BranchName(epoch int32, seed int64) string {
	return fmt.Sprintf("%d.%012x", epoch, seed&nameBits)
}

// AppendID appends the ID of a record to dst. prefix is "LOG/BRANCH".
func AppendID(dst []byte, prefix string, offset int64) []byte {
	dst = append(append(dst, prefix...), '/')
	return strconv.AppendInt(dst, offset, 10)
}

// CutID is the inverse of AppendID. It does not allocate, and leaves it to [ParseIDPrefix] to check the prefix.
func CutID(id []byte) (prefix []byte, offset int64, ok bool) {
	i := bytes.LastIndexByte(id, '/')
	n, err := strconv.ParseUint(UnsafeString(id[i+1:]), 10, 62)
	return id[:max(0, i)], int64(n), i > 0 && err == nil
}

const logPattern = `[\w.-]+/\d{1,4}/[0-9a-f]{12}`

var (
	namePattern   = regexp.MustCompile(`^` + logPattern + `$`)
	prefixPattern = regexp.MustCompile(`^(` + logPattern + `)/(\d{1,10}\.[0-9a-f]{12})$`)
	rangePattern  = regexp.MustCompile(`^(` + logPattern + `):(\d{1,18})-(\d{1,18})$`)
)

// maxPrefixBytes is more than the length of any "LOG/BRANCH". Whoever tracks forged ones must not run out of memory.
const maxPrefixBytes = metadata.MaxStreamNameBytes + 100

// IsLogName reports whether LogName could have returned name.
func IsLogName(name string) bool { return len(name) <= maxPrefixBytes && namePattern.MatchString(name) }

// ParseIDPrefix splits "LOG/BRANCH". It returns false if no gateway would send that prefix.
func ParseIDPrefix(prefix string) (log, branch string, ok bool) {
	if len(prefix) > maxPrefixBytes {
		return "", "", false
	}
	parts := prefixPattern.FindStringSubmatch(prefix)
	if parts == nil {
		return "", "", false
	}
	return parts[1], parts[2], true
}

// LogRange names the records at the offsets [From, To) of a log.
type LogRange struct {
	Log      string // see LogName
	From, To int64
}

// String returns "LOG:FIRST-LAST".
func (r LogRange) String() string { return fmt.Sprintf("%s:%d-%d", r.Log, r.From, r.To-1) }

// ParseLogRange is the inverse of LogRange.String. It returns an error for any other text, and for an empty range.
func ParseLogRange(text string) (LogRange, error) {
	if parts := rangePattern.FindStringSubmatch(text); parts != nil {
		first, _ := strconv.ParseInt(parts[2], 10, 64) // the pattern has checked both
		last, _ := strconv.ParseInt(parts[3], 10, 64)
		if first <= last {
			return LogRange{Log: parts[1], From: first, To: last + 1}, nil
		}
	}
	return LogRange{}, fmt.Errorf("%q is not a log with a first and a last offset, such as mqtt/0/5f0c2a91d3e4:120-179", text)
}
