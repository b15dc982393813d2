// Encodings and codes.
const bytesOf = (buffer) => [...new Uint8Array(buffer)];
export const bytes = (text) => Uint8Array.from(atob(text), (c) => c.charCodeAt(0));
export const base64 = (buffer) => btoa(String.fromCharCode(...bytesOf(buffer)));
export const hex = (buffer) => bytesOf(buffer).map((b) => b.toString(16).padStart(2, '0')).join('');
export const sha256 = (bytes) => crypto.subtle.digest('SHA-256', bytes);
export const utf8 = (text) => new TextEncoder().encode(text);
// Computed from the bytes themselves, as luciactl does.
export const codeOf = async (bytes) => hex(await sha256(bytes)).slice(0, 12).replace(/(.{4})(.{4})(.{4})/, '$1-$2-$3');
// For searching: without case, width, and the joiners and selectors that people do not type.
export const fold = (text) => text.normalize('NFKC').replace(/\p{DI}/gu, '').toLowerCase();
export const isPrivateKey = (text) => /PRIVATE KEY|PuTTY-User-Key-File/.test(text);
// A passkey's signature, as the controller expects it.
export const asserted = ({ response }) => ({
  authenticatorData: base64(response.authenticatorData),
  clientDataJson: new TextDecoder().decode(response.clientDataJSON),
  signature: base64(response.signature),
});
