// Calls the REST API with the token of this tab.

const TOKEN_KEY = "millpond.token";
/** Time limits in milliseconds. A change may have to wait for an election. */
const [READ_LIMIT, CHANGE_LIMIT] = [10_000, 30_000];

/** A request that failed. */
export class ApiError extends Error {
  /**
   * @param {number} status The HTTP status; 0 if there was no answer.
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** Returns the token of this tab; `null` if the user has not signed in. */
export const storedToken = () => sessionStorage.getItem(TOKEN_KEY);

/** @param {string | null} token `null` forgets the token. */
export function storeToken(token) {
  if (token === null) sessionStorage.removeItem(TOKEN_KEY);
  else sessionStorage.setItem(TOKEN_KEY, token);
}

/**
 * @template {keyof Answers} Route
 * @param {Route} route
 * @returns {Promise<Answers[Route]>}
 */
export const get = (route, token = storedToken()) => request(route, { signal: AbortSignal.timeout(READ_LIMIT) }, token);

/**
 * @param {string} route
 * @param {object} [body]
 */
export const post = (route, body) =>
  request(
    route,
    { method: "POST", body: JSON.stringify(body), signal: AbortSignal.timeout(CHANGE_LIMIT) },
    storedToken(),
  );

/**
 * @param {number} id
 * @returns {Promise<Job>}
 */
export const getJob = (id) => request(`jobs/${id}`, { signal: AbortSignal.timeout(READ_LIMIT) }, storedToken());

/**
 * Measures the cached part of a path. The coordinator limits the time.
 * @param {string} path
 * @param {number} maxFiles
 * @param {AbortSignal} signal
 * @returns {Promise<CachedReport>}
 */
export const getCached = (path, maxFiles, signal) =>
  request(`cached?${new URLSearchParams({ path, max_files: String(maxFiles) })}`, { signal }, storedToken());

/**
 * Lists one page of a directory, with the cached part of each entry. The coordinator limits the time.
 * @param {string} path
 * @param {number} offset
 * @param {AbortSignal} signal
 * @returns {Promise<BrowsedPage>}
 */
export const getPage = (path, offset, signal) =>
  request(`browse?${new URLSearchParams({ path, offset: String(offset) })}`, { signal }, storedToken());

/**
 * @param {string} route
 * @param {RequestInit} options
 * @param {string | null} token
 */
async function request(route, options, token) {
  const headers = new Headers();
  if (token !== null) headers.set("Authorization", `Bearer ${token}`);
  if (options.body) headers.set("Content-Type", "application/json");
  // The address is relative, so that a proxy can serve the dashboard below a path.
  const response = await fetch(`api/v1/${route}`, { ...options, headers }).catch(() => {
    const doubt = options.method === "POST" ? " The change may have been made: check before you repeat it." : "";
    throw new ApiError(0, `The coordinator does not answer.${doubt}`);
  });
  // A proxy reports its own errors as HTML.
  const answer = await response.json().catch(() => undefined);
  if (response.ok && answer !== undefined) return answer;
  throw new ApiError(response.status, answer?.error ?? `the answer with HTTP status ${response.status} is not JSON`);
}
