package users

import (
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha512"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/crypto/argon2"

	"cistern/gossip/base/human"
)

// Limits for hashes that other programs have made, since each check takes memory and CPU time.
const (
	maxIterations = 10_000_000
	maxSaltBytes  = 64
	maxArgonKiB   = 64 << 10 // of memory for one check; mosquitto_passwd takes 46 MiB
	maxArgonTime  = 16       // passes over that memory
	maxArgonLanes = 16
	minArgonBytes = 16 // of the hash
	maxArgonBytes = 64
	saltBytes     = 12 // of new hashes, as in mosquitto_passwd 2.0
	hashBytes     = sha512.Size
)

// iterations is the number for new hashes. A check then takes 10 ms on a PC, and half a second on
// the smallest 32-bit board. Tests use fewer.
var iterations = 20_000

// hash is the hash of a password.
type hash struct {
	text       string // as in a password file
	sum        []byte
	iterations int                          // of a $7$ hash
	key        func(password []byte) []byte // computes sum, slowly
}

// Hash returns the hash of a password in the format of a password file. If the password is random,
// its check is fast: it can't be guessed anyway. Otherwise the keys for SCRAM follow the hash.
func Hash(password string, isRandom bool) (string, error) {
	if isRandom {
		h, err := newHash(password, 1)
		return h.text, err
	}
	h, err := newHash(password, iterations)
	if err != nil {
		return "", err
	}
	return h.text + h.scramText(password), nil
}

// Validate returns an error if name or hash is not allowed in a password file.
func Validate(name, hash string) error {
	if err := ValidateName(name); err != nil {
		return err
	}
	if _, err := parseHash(hash); err != nil {
		return fmt.Errorf("the password of %q %w", name, err)
	}
	return nil
}

// newHash returns the hash of a password with a new salt.
func newHash(password string, iterations int) (hash, error) {
	if n := len(password); n < minPassword || n > maxPassword {
		return hash{}, fmt.Errorf("the password has %d bytes; allowed are %d to %d", n, minPassword, maxPassword)
	}
	salt := make([]byte, saltBytes)
	rand.Read(salt)
	h := pbkdf2Hash(iterations, salt)
	h.sum = h.key([]byte(password))
	e := base64.StdEncoding
	h.text = fmt.Sprintf("$7$%d$%s$%s", iterations, e.EncodeToString(salt), e.EncodeToString(h.sum))
	return h, nil
}

// matches reports whether password is the right one. It is slow.
func (h hash) matches(password []byte) bool {
	return subtle.ConstantTimeCompare(h.key(password), h.sum) == 1
}

func pbkdf2Hash(iterations int, salt []byte) hash {
	return hash{iterations: iterations, key: func(password []byte) []byte {
		sum, _ := pbkdf2.Key(sha512.New, string(password), salt, iterations, hashBytes) // fails for wrong parameters only
		return sum
	}}
}

var (
	errFormat = errors.New("is not a known hash: expected $7$iterations$salt$hash, $6$salt$hash or $argon2id$...; " +
		"`mosquitto_passwd -U FILE` hashes the plain-text passwords of a file")
	errCostly = errors.New("takes too much computing for each check: make the hash with `cistern user add`")
)

// parseHash parses a hash of `cistern user add` or any version of mosquitto_passwd. Its errors
// don't contain the text, which may be a plain-text password.
func parseHash(text string) (h hash, err error) {
	fields := strings.Split(withoutSCRAM(text), "$")
	if len(fields) < 4 || fields[0] != "" {
		return h, errFormat
	}
	salt, saltErr := decode(fields[len(fields)-2])
	sum, sumErr := decode(fields[len(fields)-1])
	if saltErr != nil || sumErr != nil || len(salt) < 1 || len(salt) > maxSaltBytes {
		return h, errFormat
	}
	isSHA512 := len(sum) == hashBytes
	switch kind := fields[1]; {
	case kind == "6" && len(fields) == 4 && isSHA512:
		h.key = func(password []byte) []byte {
			sum := sha512.Sum512(append(password[:len(password):len(password)], salt...))
			return sum[:]
		}
	case kind == "7" && len(fields) == 5 && isSHA512:
		n, err := strconv.Atoi(fields[2])
		if err != nil || n < 1 {
			return h, errFormat
		}
		if n > maxIterations {
			return h, errCostly
		}
		h = pbkdf2Hash(n, salt)
	case kind == "argon2id" && len(fields) == 6 && fields[2] == "v=19":
		if h, err = argonHash(fields[3], salt, len(sum)); err != nil {
			return h, err
		}
	default:
		return h, errFormat
	}
	h.text, h.sum = text, sum
	return h, nil
}

// argonMu limits the memory of argon2id to that of one check.
var argonMu sync.Mutex

// argonHash parses the parameters of an argon2id hash, such as m=47104,t=1,p=1.
func argonHash(parameters string, salt []byte, size int) (hash, error) {
	var kib, passes, lanes uint32
	if n, err := fmt.Sscanf(parameters, "m=%d,t=%d,p=%d", &kib, &passes, &lanes); n != 3 || err != nil || passes < 1 || lanes < 1 || size < minArgonBytes || size > maxArgonBytes {
		return hash{}, errFormat
	}
	if kib > maxArgonKiB {
		return hash{}, fmt.Errorf("takes %s of memory for each check, and at most %s are allowed: make the hash with `cistern user add`",
			human.Bytes(int64(kib)<<10), human.Bytes(int64(maxArgonKiB)<<10))
	}
	if passes > maxArgonTime || lanes > maxArgonLanes {
		return hash{}, errCostly
	}
	return hash{key: func(password []byte) []byte {
		argonMu.Lock()
		defer argonMu.Unlock()
		defer runtime.GC() // frees the memory before the next check
		return argon2.IDKey(password, salt, passes, kib, uint8(lanes), uint32(size))
	}}, nil
}

// decode reads base64 with or without padding: argon2id has none.
func decode(s string) ([]byte, error) {
	return base64.RawStdEncoding.DecodeString(strings.TrimRight(s, "="))
}
