package problem

// The usual reasons why a rejected message is not kept.
const (
	TooLargeToKeep = "it is too large to be kept"
	NoSpaceToKeep  = "there is no space to keep it"
)

// Withheld extends the reason for a rejection with the one why the message is not acknowledged.
func Withheld(reason, because string) string {
	return reason + "; it gets no acknowledgment, because " + because
}
