/** Converts between JavaScript's typed arrays and `NdArray`, which describes an array by numpy's dtype and shape. */

/** A numpy array that no typed array can stand for: one with several dimensions, or of another type. */
export class NdArray {
  /**
   * @param dtype As numpy writes it, e.g. "<f4".
   * @param data In row-major order. A typed array of that type, or else the bytes.
   */
  constructor(
    readonly dtype: string,
    readonly shape: readonly number[],
    readonly data: ArrayBufferView,
  ) {}
}

const TYPED_ARRAYS = new Map<string, new (buffer: ArrayBuffer) => ArrayBufferView>([
  ["|i1", Int8Array],
  ["<i2", Int16Array],
  ["<u2", Uint16Array],
  ["<i4", Int32Array],
  ["<u4", Uint32Array],
  ["<i8", BigInt64Array],
  ["<u8", BigUint64Array],
  ["<f4", Float32Array],
  ["<f8", Float64Array],
]);

/** @internal Describes a typed array, other than bytes. */
export function asNdArray(value: object): NdArray | undefined {
  if (value instanceof NdArray) return value;
  if (!ArrayBuffer.isView(value)) return undefined;
  const dtype = [...TYPED_ARRAYS].find(([, type]) => value instanceof type)?.[0];
  return dtype === undefined ? undefined : new NdArray(dtype, [(value as Int8Array).length], value);
}

/** @internal Builds a typed array if one fits. */
export function fromBytes(bytes: Uint8Array, dtype: string, shape: number[]): ArrayBufferView | NdArray {
  const type = TYPED_ARRAYS.get(dtype);
  if (type === undefined) return new NdArray(dtype, shape, bytes);
  // The copy is aligned.
  const data = new type(new Uint8Array(bytes).buffer as ArrayBuffer);
  return shape.length === 1 ? data : new NdArray(dtype, shape, data);
}
