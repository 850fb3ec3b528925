/**
 * The values of `Identity.format` that this version opens. 3 marks an encrypted state: see sealed-store.ts.
 *
 * Versions that ignore the record "owner" (ownership.ts) know only those up to 4, so they refuse a state that has it.
 */
export const FORMATS = {
  tsMlsWithoutOwner: 1,
  blocks: 2,
  pagesWithoutOwner: 4,
  pages: 5,
  tsMls: 6,
}

export const isOfCore = (format: number): boolean => [FORMATS.blocks, FORMATS.pagesWithoutOwner, FORMATS.pages].includes(format)
export const isOfTsMls = (format: number): boolean => format === FORMATS.tsMls || format === FORMATS.tsMlsWithoutOwner
