// What lwIP needs from its platform, apart from its defaults.
#pragma once

#include <stdlib.h>

#define LWIP_RAND() arc4random()
