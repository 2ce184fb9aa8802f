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

	"cistern/bridge/auth/userlist"
	"cistern/gossip/base/human"
)

// Limits on hashes created by other tools, since every check costs memory and CPU time.
const (
	maxIterations = 10_000_000
	maxSaltBytes  = 64
	maxArgonKiB   = 64 << 10 // memory per check; mosquitto_passwd uses 46 MiB
	maxArgonTime  = 16       // passes over that memory
	maxArgonLanes = 16
	minArgonBytes = 16 // hash length
	maxArgonBytes = 64
	saltBytes     = 12 // for new hashes, as in mosquitto_passwd 2.0
	hashBytes     = sha512.Size
)

// iterations is the PBKDF2 iteration count for new hashes. A check takes 10 ms on a PC and half a second on
// the smallest 32-bit board. Tests lower it.
var iterations = 20_000

// hash is a parsed password hash.
type hash struct {
	text       string // as in a password file
	sum        []byte
	iterations int                          // only for $7$ hashes
	key        func(password []byte) []byte // the slow key derivation that yields sum
}

// Hash hashes a password in password file format. A random password cannot be guessed, so it gets a hash that
// is fast to check. Any other password gets a slow hash, followed by its SCRAM keys. Hash returns an error if
// the password is empty or too long.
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

// RandomPassword returns a password that can't be guessed, and is easy to type.
func RandomPassword() string { return strings.ToLower(rand.Text()) }

// IsPassword reports whether a result of [Directory.Get] is that of a user who exists.
func IsPassword(hash string) bool { return hash != "" && hash != userlist.Removed }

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
	if n := len(password); n < minPasswordBytes || n > maxPasswordBytes {
		return hash{}, fmt.Errorf("the password is %d bytes long; it must be %d to %d", n, minPasswordBytes, maxPasswordBytes)
	}
	salt := make([]byte, saltBytes)
	rand.Read(salt)
	h := pbkdf2Hash(iterations, salt)
	h.sum = h.key([]byte(password))
	e := base64.StdEncoding
	h.text = fmt.Sprintf("$7$%d$%s$%s", iterations, e.EncodeToString(salt), e.EncodeToString(h.sum))
	return h, nil
}

// matches reports whether password is correct. It is slow.
func (h hash) matches(password []byte) bool {
	return subtle.ConstantTimeCompare(h.key(password), h.sum) == 1
}

func pbkdf2Hash(iterations int, salt []byte) hash {
	return hash{iterations: iterations, key: func(password []byte) []byte {
		sum, _ := pbkdf2.Key(sha512.New, string(password), salt, iterations, hashBytes) // fails only for invalid parameters
		return sum
	}}
}

var (
	errFormat = errors.New("is not a known hash: expected $7$iterations$salt$hash, $6$salt$hash or $argon2id$...; " +
		"`mosquitto_passwd -U FILE` hashes the plain-text passwords of a file")
	errTooExpensive = errors.New("is too expensive to check: create the hash with `cistern user add`")
)

// parseHash parses a hash created by `cistern user add` or any version of mosquitto_passwd. Its errors never
// include text, which may be a plaintext password.
func parseHash(text string) (h hash, err error) {
	password, _ := cutTopics(text)
	fields := strings.Split(withoutSCRAM(password), "$")
	if len(fields) < 4 || fields[0] != "" {
		return h, errFormat
	}
	salt, saltErr := decode(fields[len(fields)-2])
	sum, sumErr := decode(fields[len(fields)-1])
	validSalt := saltErr == nil && len(salt) >= 1 && len(salt) <= maxSaltBytes
	if !validSalt || sumErr != nil {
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
			return h, errTooExpensive
		}
		h = pbkdf2Hash(n, salt)
	case kind == "argon2id" && len(fields) == 6 && fields[2] == "v=19":
		if h, err = argonHash(fields[3], salt, len(sum)); err != nil {
			return h, err
		}
	default:
		return h, errFormat
	}
	h.text = text
	h.sum = sum
	return h, nil
}

// argonMu serializes argon2id checks to limit their memory usage.
var argonMu sync.Mutex

// argonHash parses the parameters of an argon2id hash, such as m=47104,t=1,p=1.
func argonHash(parameters string, salt []byte, size int) (hash, error) {
	var kib, passes, lanes uint32
	if n, err := fmt.Sscanf(parameters, "m=%d,t=%d,p=%d", &kib, &passes, &lanes); n != 3 || err != nil {
		return hash{}, errFormat
	}
	validSize := size >= minArgonBytes && size <= maxArgonBytes
	if passes < 1 || lanes < 1 || !validSize {
		return hash{}, errFormat
	}
	if kib > maxArgonKiB {
		return hash{}, fmt.Errorf("takes %s of memory for each check, and at most %s are allowed: create the hash with `cistern user add`",
			human.Bytes(int64(kib)<<10), human.Bytes(int64(maxArgonKiB)<<10))
	}
	if passes > maxArgonTime || lanes > maxArgonLanes {
		return hash{}, errTooExpensive
	}
	return hash{key: func(password []byte) []byte {
		argonMu.Lock()
		defer argonMu.Unlock()
		defer runtime.GC() // frees the memory before the next check
		return argon2.IDKey(password, salt, passes, kib, uint8(lanes), uint32(size))
	}}, nil
}

// decode decodes base64 with or without padding, since argon2id hashes are unpadded.
func decode(s string) ([]byte, error) {
	return base64.RawStdEncoding.DecodeString(strings.TrimRight(s, "="))
}
