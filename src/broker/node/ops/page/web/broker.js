// Requests to the broker. The secret is in sessionStorage, which no other origin, port or tab can read.

const SECRET = "glocal-secret";
const TIMEOUT_MS = 15_000;

/** The broker has answered with an error. */
export class Refusal extends Error {
  /**
   * @param {number} status
   * @param {string} text
   */
  constructor(status, text) {
    super(text.trim());
    this.status = status;
  }
}

/**
 * @param {string} method
 * @param {string} path
 * @param {string} token
 */
async function request(method, path, token) {
  const headers = { authorization: `Bearer ${token}` };
  const response = await fetch(path, { method, headers, signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (!response.ok) throw new Refusal(response.status, await response.text());
  return response.json();
}

/** Exchanges the key in the address for a secret, if there is one. */
export async function useKey() {
  const key = new URLSearchParams(location.hash.slice(1)).get("key");
  if (key === null) return;
  history.replaceState(null, "", "/");
  try {
    const { secret } = await request("POST", "/page/secret", encodeURIComponent(key));
    sessionStorage.setItem(SECRET, secret);
  } catch (error) {
    // A tab that opens its own address again keeps its access.
    if (sessionStorage.getItem(SECRET) === null) throw error;
  }
}

/**
 * @param {string} path
 * @param {Record<string, string | number | boolean>} parameters
 */
async function get(path, parameters) {
  const secret = sessionStorage.getItem(SECRET);
  if (secret === null) throw new Refusal(401, "");
  const query = new URLSearchParams(Object.entries(parameters).map(([name, value]) => [name, String(value)]));
  try {
    return await request("GET", `${path}?${query}`, secret);
  } catch (error) {
    if (!(error instanceof Refusal) || error.status !== 401) throw error;
    if (sessionStorage.getItem(SECRET) === secret) sessionStorage.removeItem(SECRET);
    throw new Refusal(401, "this tab's access has expired, or the broker has restarted");
  }
}

/** @type {(parameters: Choice & { tenant: string, table: string, map: boolean }) => Promise<State>} */
export const askState = (parameters) => get("/page/state", { ...parameters });

/** @type {(probe: Record<string, string>) => Promise<Step>} */
export const askTrace = (probe) => get("/page/trace", probe);
