/** The options that give a conformance app the edition under test. */

import type { AppOptions } from "rekindle";

const { TEST_EDITION } = process.env;

export const EDITION: AppOptions = TEST_EDITION
  ? { edition: Number(TEST_EDITION) as 1 | 2 | 3, environment: { TEST_EDITION } }
  : { edition: 3 };
